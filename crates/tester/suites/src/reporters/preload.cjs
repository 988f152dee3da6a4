// Every Node.js process of a suite runs this file. If the process is a test runner, it gets the flags that
// make it report to `ovid test`. reporters.rs reads the events.
"use strict";

// Tests may replace these in their modules.
const { appendFileSync, readFileSync, realpathSync } = require("fs");
const { dirname, relative } = require("path");
const { stringify } = JSON;
const now = process.hrtime.bigint;

const OPTION = `--require=${__dirname}/preload.cjs`;
const REPEATED = "It passed only when it was repeated.";
const PROGRAMS = {
  jest: /\/jest(-cli)?\/bin\/jest\.js$/,
  vitest: /\/vitest\/vitest\.mjs$/,
  mocha: /\/mocha\/bin\/_?mocha(\.js)?$/,
  ava: /\/ava\/(entrypoints\/)?cli\.m?js$/,
  npm: /\/(npm-cli|yarn|pnpm)\.c?js$/,
};
const { argv, env, execArgv } = process;
const FOLDER = process.cwd();
let known;

// order.rs writes these. A grade counts only what the runner itself reports.
function settings() {
  if (!known) {
    const [kind, seed, ...tests] = textOf(`${__dirname}/settings`).split("\0");
    const chosen = kind === "plain" ? tests : [];
    known = { follows: kind !== "graded", seed: seed ? Number(seed) : undefined, chosen };
  }
  return known;
}

function isChosen(name) {
  const { chosen } = settings();
  // Tests of one name get their numbers only in the report, so they run together.
  const covers = (it) => name === it || name.startsWith(`${it}[`) || name === it.replace(/\[\d+\]$/, "");
  return chosen.length === 0 || chosen.some(covers);
}

// An item's place depends only on its name, so any of them keep their order without the others.
function shuffled(items, nameOf) {
  const { seed } = settings();
  if (seed === undefined) return items;
  const { createHash } = require("crypto");
  const rank = (item) => createHash("sha256").update(`${seed} ${nameOf(item)}`).digest().readUInt32BE(0);
  return items.map((item) => [rank(item), item]).sort((one, other) => one[0] - other[0]).map((pair) => pair[1]);
}

// For the runners that select by a pattern. `separator` follows the file in a test's name.
function choice(separator) {
  const escape = (text) => text.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&");
  const expression = new RegExp(`^(.*?\\.[cm]?[jt]sx?)${escape(separator)}(.*)`, "s");
  const pairs = settings().chosen.map((name) => expression.exec(name));
  if (pairs.length === 0 || pairs.includes(null)) return undefined;
  const titles = pairs.map((it) => escape(it[2]).split(" > ").join(" (> )?"));
  return { files: [...new Set(pairs.map((it) => escape(it[1])))], pattern: `^ ?(${titles.join("|")})(\\[.*)?$` };
}

function emit(event, fields) {
  const wellFormed = (_, value) => (typeof value === "string" ? Buffer.from(value).toString() : value);
  appendFileSync(`${__dirname}/events.jsonl`, `${stringify({ event, ns: Number(now()), ...fields }, wellFormed)}\n`);
}

// The event "stop" stands in for a result that the runner reports later.
function result(name, outcome, message = "", event = "result") {
  // oxlint-disable-next-line no-control-regex -- These are a terminal's colour codes.
  emit(event, { name, outcome, message: message.replace(/\u001b\[[0-9;]*m/g, "").slice(0, 10000) });
}

function textOf(path) {
  try {
    return readFileSync(path, "utf8");
  } catch {
    return "";
  }
}

// Otherwise a file is a plain script, and its status is its verdict.
function importsRunner(path) {
  return /["']node:test["']/.test(textOf(path));
}

// The programs that the tests start neither load this file nor report.
function leave() {
  env.NODE_OPTIONS = (env.NODE_OPTIONS || "").split(OPTION).join("").trim();
  if (!env.NODE_OPTIONS) delete env.NODE_OPTIONS;
  delete env.OVID_REPORTER;
  delete env.OVID_TEST_FILES;
  delete env.OVID_TRIES;
}

function addFlags(...flags) {
  argv.splice(argv.includes("--") ? argv.indexOf("--") : argv.length, 0, ...flags);
}

function launch(...flags) {
  leave();
  emit("launch");
  addFlags(...flags);
}

function launchWithXml(flagsFor) {
  const path = `${__dirname}/${process.pid}-${process.hrtime.bigint()}.junit`;
  launch(...flagsFor(path));
  process.on("exit", () => emit("junit", { xml: textOf(path) }));
}

// Node.js has read its own flags by now, so it must start again.
function restartWithReporter() {
  const count = (flag) =>
    [...execArgv, ...(env.NODE_OPTIONS || "").split(" ")].filter((word) => word.split("=")[0] === flag).length;
  const flags = count("--test-reporter") === 0 ? ["--test-reporter=spec"] : [];
  if (count("--test-reporter-destination") === 0) flags.push("--test-reporter-destination=stdout");
  flags.push(`--test-reporter=${__dirname}/node_reporter.cjs`, "--test-reporter-destination=stdout");
  delete env.OVID_REPORTER;
  env.OVID_TEST_FILES = "reported";
  emit("launch");
  // With this flag, the tests that have passed in an earlier run would not run.
  const RERUN = "--test-rerun-failures";
  const isKept = (word, place) => word !== "--" && word.split("=")[0] !== RERUN && execArgv[place - 1] !== RERUN;
  const words = [...execArgv.filter(isKept), ...flags, ...argv.slice(1)];
  const { status, signal } = require("child_process").spawnSync(process.execPath, words, { stdio: "inherit" });
  if (signal) process.kill(process.pid, signal);
  process.exit(status === null ? 1 : status);
}

// `node --test` takes a file that exits with 0 for a success, whichever of its tests have run.
function watchTestFile() {
  if (env.OVID_TEST_FILES === "reported" && settings().follows) {
    require("./node_tests.cjs");
    require("./node_waits.cjs");
  }
  leave();
  const file = argv[1];
  let hasEnded = execArgv.includes("--test-force-exit");
  process.on("beforeExit", () => (hasEnded = true));
  process.on("exit", (status) => {
    const hasTests = () => importsRunner(file) || process.moduleLoadList.includes("NativeModule test");
    if (status === 0 && !hasEnded && hasTests()) {
      emit("exit", { message: `${relative("", file)} exited before its tests had ended.` });
    }
  });
}

// A script in package.json may set NODE_OPTIONS, as Jest needs for ES modules.
function keepOptionInScripts() {
  const { prototype } = require("child_process").ChildProcess;
  const { spawn } = prototype;
  prototype.spawn = function (options) {
    if (options.args && options.args[1] === "-c" && options.args[2]) {
      options.args[2] = options.args[2].replace(/\bNODE_OPTIONS=/g, () => `NODE_OPTIONS=${OPTION}\\ `);
    }
    return spawn.call(this, options);
  };
}

function launchJest(program) {
  const { follows, seed } = settings();
  const has = (...flags) => argv.some((word) => flags.includes(word.split("=")[0]));
  const flags = [`--reporters=${__dirname}/jest_reporter.cjs`, "--reporters=default"];
  const version = /"version": "(\d+)\.(\d+)/.exec(textOf(`${dirname(program)}/../package.json`));
  const [, major, minor] = (version || []).map(Number);
  if (seed !== undefined && !has("--seed") && (major > 29 || (major === 29 && minor >= 5))) {
    flags.push(...(has("--randomize") ? [] : ["--randomize"]), `--seed=${seed}`);
  }
  const chosen = choice(" > ");
  if (chosen && !has("-t", "--testNamePattern", "--runTestsByPath", "--findRelatedTests")) {
    argv.splice(2, 0, ...chosen.files);
    flags.push(`--testNamePattern=${chosen.pattern}`);
  }
  launch(...flags);
  if (follows) require("./node_waits.cjs");
}

// Which known program this process runs, if any, and its path.
function recognise() {
  let program;
  try {
    program = realpathSync(argv[1]);
  } catch {
    return [];
  }
  if (argv.some((word) => ["--version", "--help", "--listTests", "--showConfig", "--clearCache"].includes(word))) return [];
  const runner = Object.keys(PROGRAMS).find((name) => PROGRAMS[name].test(program));
  const runsNoTests = { vitest: ["list", "bench", "init"], ava: ["debug", "reset-cache"] }[runner]?.includes(argv[2]);
  return runsNoTests ? [] : [runner, program];
}

function attach() {
  const [major, minor] = process.versions.node.split(".").map(Number);
  if (execArgv.includes("--test")) {
    // Older versions have no reporters, and print TAP.
    if (major >= 20 || (major === 18 && minor >= 17)) restartWithReporter();
    return;
  }
  const [runner, program] = recognise();
  if (runner === "jest") {
    launchJest(program);
  } else if (runner === "vitest") {
    const reporters = ["default", `${__dirname}/vitest_reporter.mjs`, "junit"].map((name) => `--reporter=${name}`);
    launchWithXml((path) => [...reporters, `--outputFile.junit=${path}`]);
  } else if (runner === "mocha") {
    launch(`--reporter=${__dirname}/mocha_reporter.cjs`);
    if (settings().follows) require("./node_waits.cjs");
  } else if (runner === "ava") {
    // AVA takes no reporters of others.
    leave();
    if (!argv.includes("--tap") && !argv.includes("-t")) addFlags("--tap");
  } else if (runner === "npm") {
    keepOptionInScripts();
  }
}

function watchTries() {
  const [runner, program] = recognise();
  if (runner === "npm") {
    keepOptionInScripts();
  } else if (runner) {
    leave();
    require("./node_tries.cjs").watch(runner, program);
  }
}

module.exports = { FOLDER, REPEATED, addFlags, choice, emit, importsRunner, isChosen, result, settings, shuffled, textOf };

if (env.OVID_TEST_FILES && env.NODE_TEST_CONTEXT) watchTestFile();
else if (env.OVID_TRIES) watchTries();
else if (env.OVID_REPORTER) attach();

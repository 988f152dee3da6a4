// Reports only the tests of Jest, Vitest and Mocha that have needed another try, and leaves the runner's own reporters
// alone. These write the XML of a suite with `results`, which has only the last try.
"use strict";

const { createRequire } = require("module");
const { pathToFileURL } = require("url");
const { REPEATED, addFlags, result, textOf } = require("./preload.cjs");

const { argv } = process;

// The flag for reporters would replace those in the project's settings, but the one for JSON does not.
function watchJest() {
  const place = argv.findIndex((word) => word.split("=")[0] === "--outputFile");
  // With only one of these flags, adding the other would redirect the user's own output.
  if (place >= 0 !== argv.includes("--json")) return;
  const own = `${__dirname}/${process.pid}-${process.hrtime.bigint()}.json`;
  const path = place < 0 ? own : (argv[place].split("=")[1] ?? argv[place + 1]);
  if (place < 0) addFlags("--json", `--outputFile=${path}`);
  process.on("exit", () => {
    const { nameOf } = require("./jest_reporter.cjs");
    for (const file of JSON.parse(textOf(path) || "{}").testResults ?? []) {
      const repeated = file.assertionResults.filter((test) => test.status === "passed" && test.invocations > 1);
      for (const test of repeated) result(nameOf(file.name, test), "failed", REPEATED);
    }
  });
}

// The same holds for Vitest's flag, so our reporter joins the one that writes the XML.
function watchVitest(program) {
  const join = ({ JUnitReporter }) => {
    const { onInit } = JUnitReporter.prototype;
    JUnitReporter.prototype.onInit = async function (vitest) {
      await onInit.call(this, vitest);
      const { Tries } = await import("./vitest_reporter.mjs");
      vitest.reporters.push(new Tries(vitest));
    };
  };
  // The class has moved in version 4.1. Vitest needs the same code before it can read its settings.
  const load = async (name) => import(pathToFileURL(createRequire(program).resolve(name)).href);
  load("vitest/node")
    .then((exports) => (exports.JUnitReporter ? exports : load("vitest/reporters")))
    .then(join)
    .catch((error) => console.error(`ovid cannot see the retries of this version of Vitest: ${error}`));
}

// Mocha runs these around each try, also in its workers.
const mochaHooks = {
  afterEach() {
    const test = this.currentTest;
    if (test?.state === "passed" && test.currentRetry() > 0) {
      result(require("./mocha_reporter.cjs").nameOf(test), "failed", REPEATED);
    }
  },
};

function watch(runner, program) {
  if (runner === "jest") watchJest();
  else if (runner === "vitest") watchVitest(program);
  else if (runner === "mocha") addFlags(`--require=${__filename}`);
}

module.exports = { mochaHooks, watch };

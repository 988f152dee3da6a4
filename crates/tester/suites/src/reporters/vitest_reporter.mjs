// Arranges the tests of Vitest, and reports those that have needed another try. Its XML has only the last one.
import { createRequire } from "node:module";
import { relative } from "node:path";
import { fileURLToPath } from "node:url";

const { REPEATED, choice, emit, result, settings } = createRequire(import.meta.url)("./preload.cjs");
const SETUP = fileURLToPath(new URL("vitest_setup.mjs", import.meta.url));

function arrange(config, { seed }) {
  const chosen = choice(".");
  if (chosen) config.testNamePattern = new RegExp(chosen.pattern);
  if (config.sequence?.shuffle) emit("shuffle");
  const hasSeed = process.argv.some((word) => word.startsWith("--sequence.seed"));
  if (seed !== undefined && !hasSeed) config.sequence = { ...config.sequence, shuffle: true, seed };
}

// A reporter hears of a test too late if the test blocks its worker.
function follow({ config, vite, server }) {
  if (config.browser?.enabled || !Array.isArray(config.setupFiles)) return;
  config.setupFiles = [...config.setupFiles, SETUP];
  (vite ?? server)?.config.server.fs.allow.push(SETUP);
}

// A path in the project's settings would override that of our flag. Our reporter starts before the one for XML.
function redirectXml({ reporters }) {
  const FLAG = "--outputFile.junit=";
  const outputFile = process.argv.findLast((word) => word.startsWith(FLAG)).slice(FLAG.length);
  const junit = reporters?.find((reporter) => reporter.constructor.name === "JUnitReporter");
  if (junit?.options) Object.assign(junit.options, { outputFile, classnameTemplate: undefined, titleTemplate: undefined });
}

export class Tries {
  constructor(vitest) {
    this.vitest = vitest;
  }

  // Version 4 has only this method, and versions before 3 only the next.
  onTestRunEnd() {
    this.onFinished();
  }

  onFinished() {
    const visit = (task, name) => {
      for (const child of task.tasks ?? []) visit(child, `${name}${task.filepath ? "." : " > "}${child.name}`);
      if (task.result?.state === "pass" && task.result.retryCount > 0) {
        const errors = (task.result.errors ?? []).map((error) => error.message);
        result(name, "failed", [REPEATED, ...errors].join("\n"));
      }
    };
    for (const file of this.vitest.state.getFiles()) visit(file, relative(this.vitest.config.root, file.filepath));
  }
}

export default class extends Tries {
  onInit(vitest) {
    this.vitest = vitest;
    redirectXml(vitest);
    const projects = vitest.projects ?? [];
    for (const config of new Set([vitest.config, ...projects.map((it) => it.config)])) arrange(config, settings());
    if (settings().follows) projects.forEach(follow);
  }
}

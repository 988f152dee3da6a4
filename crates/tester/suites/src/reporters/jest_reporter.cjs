// Reports the tests of Jest, which has no standard format.
"use strict";

const { relative } = require("path");
const { REPEATED, emit, result, settings } = require("./preload.cjs");

function nameOf(path, { ancestorTitles, title }) {
  return [relative("", path), ...ancestorTitles, title].join(" > ");
}

function report(path, test, event) {
  const { status, invocations, failureMessages } = test;
  const tell = (outcome, message) => result(nameOf(path, test), outcome, message, event);
  if (status === "failed") tell("failed", failureMessages.join("\n").replace(/\n +at .*node_modules.*/g, ""));
  else if (status !== "passed") tell("skipped", status);
  else if (invocations > 1) tell("failed", REPEATED);
  else tell("passed");
}

module.exports = class {
  static nameOf = nameOf;

  constructor(configuration) {
    if (configuration?.randomize) emit("shuffle");
  }

  onRunStart() {
    emit("begin");
  }

  // Since version 29.6.
  onTestCaseStart({ path }, test) {
    if (settings().follows) emit("start", { name: nameOf(path, test) });
  }

  onTestCaseResult({ path }, test) {
    if (settings().follows) report(path, test, "stop");
  }

  onTestResult(_, { testFilePath, testResults, testExecError, failureMessage }) {
    if (testExecError) result(relative("", testFilePath), "failed", failureMessage || testExecError.message);
    for (const test of testResults) report(testFilePath, test, "result");
  }

  onRunComplete() {
    emit("end");
  }
};

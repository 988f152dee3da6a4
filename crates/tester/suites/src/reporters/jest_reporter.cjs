// Reports the tests of Jest, which has no standard format.
"use strict";

const { relative } = require("path");
const { REPEATED, emit, result } = require("./preload.cjs");

module.exports = class {
  onRunStart() {
    emit("begin");
  }

  onTestResult(_, { testFilePath, testResults, testExecError, failureMessage }) {
    const file = relative("", testFilePath);
    if (testExecError) result(file, "failed", failureMessage || testExecError.message);
    for (const { ancestorTitles, title, status, invocations, failureMessages } of testResults) {
      const name = [file, ...ancestorTitles, title].join(" > ");
      if (status === "failed") result(name, "failed", failureMessages.join("\n").replace(/\n +at .*node_modules.*/g, ""));
      else if (status !== "passed") result(name, "skipped", status);
      else if (invocations > 1) result(name, "failed", REPEATED);
      else result(name, "passed");
    }
  }

  onRunComplete() {
    emit("end");
  }
};

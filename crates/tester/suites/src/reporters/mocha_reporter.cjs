// Reports the tests of Mocha, whose XML has only the last try of each.
"use strict";

const { emit, isChosen, result, shuffled } = require("./preload.cjs");

function nameOf({ parent, title }) {
  const suite = parent ? parent.fullTitle() : "";
  return suite && suite !== title ? `${suite}.${title}` : title;
}

function messageOf(error) {
  const [message, stack] = [error?.message ?? error, error?.stack ?? ""].map(String);
  return (stack.includes(message) ? stack : `${message}\n${stack}`).replace(/\n +at .*(node_modules|\bnode:).*/g, "");
}

function arrange(suite) {
  suite.tests = shuffled(suite.tests.filter((test) => isChosen(nameOf(test))), nameOf);
  suite.suites = shuffled(suite.suites, nameOf);
  suite.suites.forEach(arrange);
}

module.exports = class {
  static nameOf = nameOf;

  constructor(runner) {
    if (runner.suite) arrange(runner.suite);
    let running;
    const report = (test, outcome, message) => {
      const name = nameOf(test);
      // A failed hook is reported in place of its test.
      if (running !== undefined && running !== name) emit("rename", { name: running });
      running = undefined;
      result(name, outcome, message);
    };
    runner.on("start", () => {
      emit("begin");
      // `runner.total` also counts the tests that `only` has removed.
      emit("plan", { count: runner.grepTotal?.(runner.suite) ?? 0 });
    });
    runner.on("test", (test) => emit("start", { name: (running = nameOf(test)) }));
    runner.on("pass", (test) => report(test, "passed"));
    runner.on("pending", (test) => report(test, "skipped"));
    runner.on("fail", (test, error) => report(test, "failed", messageOf(error)));
    runner.on("retry", (test, error) => report(test, "failed", messageOf(error)));
    runner.on("end", () => emit("end"));
  }
};

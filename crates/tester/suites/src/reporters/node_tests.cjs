// Follows and arranges the tests inside the process of a file of `node --test`. The runner's own process hears of
// a suite only when all of it has ended, and of nothing while a test blocks the thread.
//
// This uses the private class of tests. If a version of Node.js lacks its methods, only the runner reports.
"use strict";

const { AsyncResource } = require("async_hooks");
const { relative } = require("path");
const { setImmediate } = require("timers");
const { messageOf, outcomeOf } = require("./node_reporter.cjs");
const { FOLDER, emit, isChosen, result, settings, shuffled } = require("./preload.cjs");

const isSuite = (test) => test.reportedType === "suite";

// The name in the runner's report. Hooks and subtests have none.
function nameOf({ parent, name, loc }) {
  if (!parent || !loc?.file) return undefined;
  const file = relative(FOLDER, loc.file.replace(/^file:\/\//, ""));
  const outer = parent.parent ? isSuite(parent) && nameOf(parent) : file;
  return outer ? `${outer} > ${name}` : undefined;
}

// A test as the runner's reporter gets it.
function viewOf({ passed, name, isTodo, skipped, message, error, subtests }) {
  const data = { name, todo: isTodo && (message || true), skip: skipped && (message || true), details: { error } };
  return { hasPassed: passed, data, children: subtests.map(viewOf) };
}

function follow(prototype) {
  const { run, postRun } = prototype;
  const running = new WeakSet();
  let subtestAt = 0;
  const { uptime } = process;
  prototype.run = function (...rest) {
    const name = nameOf(this);
    if (name) {
      running.add(this);
      emit("start", { name });
    } else if (this.parent && uptime() - subtestAt >= 1) {
      subtestAt = uptime();
      emit("subtest");
    }
    return run.apply(this, rest);
  };
  // It may start the next test, and it decides whether this one has failed by a subtest.
  prototype.postRun = function (...rest) {
    if (running.delete(this)) {
      const view = viewOf(this);
      view.hasPassed = view.hasPassed && view.children.every((child) => outcomeOf(child) !== "failed");
      result(nameOf(this), outcomeOf(view), messageOf(view), "stop");
    }
    return postRun.apply(this, rest);
  };
}

// A test starts as soon as it is declared, so those of one turn of the event loop wait for each other.
function arrange(prototype) {
  const { start } = prototype;
  let waiting = [];
  const startAll = () => {
    const all = shuffled(waiting, (it) => it.name);
    waiting = [];
    for (const { test, resolve } of all) resolve(start.call(test));
  };
  prototype.start = function () {
    const name = nameOf(this);
    if (!name) return start.call(this);
    if (!isChosen(name) && !settings().chosen.some((it) => it.startsWith(`${name} > `))) {
      // Skipping a suite would cancel its tests, which is a failure.
      if (!isSuite(this)) Object.assign(this, { skipped: true, fn() {} });
      Object.assign(this.hooks, { before: [], after: [] });
    }
    if (settings().seed === undefined) return start.call(this);
    if (waiting.length === 0) setImmediate(startAll);
    return new Promise((resolve) => waiting.push({ test: this, name, resolve }));
  };
}

// The constructor of the first test, which is the root, sets this field.
Object.defineProperty(AsyncResource.prototype, "nesting", {
  configurable: true,
  set(value) {
    delete AsyncResource.prototype.nesting;
    this.nesting = value;
    const prototype = Object.getPrototypeOf(this);
    if (!["start", "run", "postRun"].every((name) => typeof prototype[name] === "function")) return;
    follow(prototype);
    if (settings().seed !== undefined || settings().chosen.length > 0) arrange(prototype);
  },
});

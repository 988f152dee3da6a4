// Reports the tests of `node --test`. Its JUnit XML does not name their files, and does not tell a subtest
// from a test in a suite.
"use strict";

const { relative, resolve } = require("path");
const { emit, importsRunner, result, settings } = require("./preload.cjs");

function outcomeOf({ hasPassed, data, children }) {
  if (data.todo !== undefined && data.todo !== false) return "skipped";
  if (!hasPassed) return "failed";
  if (data.skip !== undefined && data.skip !== false) return "skipped";
  return children.length > 0 && children.every((child) => outcomeOf(child) === "skipped") ? "skipped" : "passed";
}

function messageOf({ data, children }) {
  const failed = children.find((child) => outcomeOf(child) === "failed");
  if (failed) return `${failed.data.name}: ${messageOf(failed)}`;
  const { error } = data.details;
  const cause = error && (error.cause || error);
  const text = cause ? String(cause.stack || cause.message || cause) : data.skip || data.todo;
  return typeof text === "string" ? text.replace(/\n +at .*(\bnode:|\/node_tests\.cjs:).*/g, "") : "";
}

// Several tests may have one name, as when a file declares them in a loop. A grade keeps the name's points together.
const counts = new Map();
function numbered(name) {
  counts.set(name, (counts.get(name) ?? 0) + 1);
  return counts.get(name) > 1 && settings().follows ? `${name}[${counts.get(name)}]` : name;
}

function report(test, path) {
  const { data, children } = test;
  const name = [...path, data.name];
  if (data.details.type === "suite") {
    for (const child of children) report(child, name);
    const isExplained = children.some((child) => outcomeOf(child) === "failed");
    if (outcomeOf(test) !== "failed" || isExplained) return;
  }
  result(numbered(name.join(" > ")), outcomeOf(test), messageOf(test));
}

module.exports = async function* (events) {
  emit("begin");
  // A test is reported after its children, which wait here by their depth.
  const waiting = [];
  for await (const { type, data } of events) {
    if (type !== "test:pass" && type !== "test:fail") continue;
    const test = { hasPassed: type === "test:pass", data, children: waiting.splice(data.nesting + 1).flat() };
    const file = data.file ? relative("", data.file.replace(/^file:\/\//, "")) : "";
    if (data.nesting > 0) {
      if (!waiting[data.nesting]) waiting[data.nesting] = [];
      waiting[data.nesting].push(test);
    } else if (resolve(data.name) !== resolve(file)) {
      report(test, file ? [file] : []);
    } else if (test.hasPassed && importsRunner(file)) {
      result(file, "skipped", "it ran no tests");
    } else {
      result(file, outcomeOf(test), "");
    }
  }
  emit("end");
  yield "";
};

Object.assign(module.exports, { messageOf, outcomeOf });

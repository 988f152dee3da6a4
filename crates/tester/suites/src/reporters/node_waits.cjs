// Reports what keeps a process of Node.js from ending, with the user's line that has made it. An idle process has
// no stack that could show that.
//
// Asynchronous hooks would miss a listener that looks up its address first, and they slow all promises down.
"use strict";

const { ChildProcess } = require("child_process");
const dgram = require("dgram");
const net = require("net");
const { relative } = require("path");
const { setInterval } = require("timers");
const { FOLDER, emit } = require("./preload.cjs");

const INTERVAL_MS = 20_000;
const { captureStackTrace } = Error;
const origins = new WeakMap();
// Node.js does not list these among its handles.
const unlisted = new Set();
let isLate = false;
let reported = "";

// Only the text of a stack is kept, since its frames would keep objects from being collected.
function watch(owner, method, subjectOf) {
  owner[method] = new Proxy(owner[method], {
    apply(original, receiver, words) {
      const returned = Reflect.apply(original, receiver, words);
      const subject = subjectOf(receiver, returned, words);
      if (subject && typeof subject === "object") {
        const origin = {};
        captureStackTrace(origin);
        origins.set(subject, origin.stack);
      }
      return returned;
    },
  });
}

function keep(subject) {
  if (subject && typeof subject === "object") unlisted.add(new WeakRef(subject));
  return subject;
}

function lineOf(subject) {
  const lines = String(origins.get(subject)).split("\n").filter((it) => !it.includes("/node_modules/"));
  const line = lines.find((it) => it.includes(`${FOLDER}/`) && !it.includes(__dirname));
  const place = line?.slice(line.indexOf(`${FOLDER}/`)).replace(/:\d+\)?$/, "");
  return place && relative(FOLDER, place);
}

function describe(subject) {
  const address = (it) => (typeof it === "string" ? it : `port ${it?.port}`);
  if (subject instanceof net.Server) return `a server that listens on ${address(subject.address())}`;
  if (subject instanceof dgram.Socket) return `a UDP socket on ${address(subject.address())}`;
  if (subject instanceof ChildProcess) return `the child process \`${subject.spawnfile}\``;
  if (subject instanceof net.Socket) return `a connection${subject.remotePort ? ` to port ${subject.remotePort}` : ""}`;
  return `${subject._repeat ? "an interval" : "a timer"} of ${subject._idleTimeout} ms`;
}

function isOpen(subject) {
  if (!(subject instanceof dgram.Socket)) return subject._destroyed === false;
  const state = Object.getOwnPropertySymbols(subject).find((it) => it.description === "state symbol");
  return Boolean(subject[state]?.handle?.hasRef() && subject[state].receiving);
}

function report(reasons) {
  if (reasons.join() !== reported) emit("wait", { process: process.pid, reasons });
  reported = reasons.join();
}

function look() {
  isLate = true;
  for (const it of unlisted) if (!it.deref() || !isOpen(it.deref())) unlisted.delete(it);
  const all = [...process._getActiveHandles(), ...[...unlisted].map((it) => it.deref())];
  const subjects = all.filter((it) => origins.has(it) && (it.hasRef?.() ?? true));
  const reasons = subjects.flatMap((subject) => {
    const line = lineOf(subject);
    // The runners have timers and workers of their own.
    return line ? [`${describe(subject)}, from ${line}`] : subject instanceof net.Server ? [describe(subject)] : [];
  });
  report([...new Set(reasons)]);
}

watch(net.Server.prototype, "listen", (server) => server);
watch(net.Socket.prototype, "connect", (socket) => socket);
watch(ChildProcess.prototype, "spawn", (child) => child);
watch(dgram.Socket.prototype, "bind", keep);
watch(globalThis, "setInterval", (_, timer) => keep(timer));
// Short timers are too many. One that keeps a process waiting is set again and again.
watch(globalThis, "setTimeout", (_, timer, [, delay]) => (isLate || delay >= INTERVAL_MS) && keep(timer));
setInterval(() => {
  try {
    look();
  } catch {
    // A test may have replaced anything, and must not fail by that.
  }
}, INTERVAL_MS).unref();
process.on("exit", () => report([]));

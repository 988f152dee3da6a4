// Reports the start and the end of each test from inside a worker of Vitest, whose runner keeps the running test
// in a field. It imports nothing, since Vitest would transform the imports, and a test may mock them.
const state = globalThis.__vitest_worker__;
const load = state && globalThis.process?.getBuiltinModule?.("module").createRequire(import.meta.url);

function follow({ emit, result }) {
  const { relative } = load("path");
  const nameOf = (task) => {
    if (task.suite && !task.suite.filepath && task.suite.name) return `${nameOf(task.suite)} > ${task.name}`;
    return `${relative(state.config.root, task.file.filepath)}.${task.name}`;
  };
  const OUTCOMES = { pass: "passed", fail: "failed" };
  let { current } = state;
  const running = new Set();
  const set = (task) => {
    current = task;
    for (const test of running) {
      if (test.result?.state === "run" || (test === task && !test.result)) continue;
      running.delete(test);
      const errors = (test.result?.errors ?? []).map((error) => error.message);
      result(nameOf(test), OUTCOMES[test.result?.state] ?? "skipped", errors.join("\n"), "stop");
    }
    if (task?.type === "test" && task.mode === "run" && !task.result && !running.has(task)) {
      running.add(task);
      emit("start", { name: nameOf(task) });
    }
  };
  Object.defineProperty(state, "current", { configurable: true, enumerable: true, get: () => current, set });
}

if (load && !Object.getOwnPropertyDescriptor(state, "current")?.set) follow(load("./preload.cjs"));

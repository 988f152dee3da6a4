// Reports the tests of Vitest that have needed another try. Its XML has only the last one.
import { createRequire } from "node:module";
import { relative } from "node:path";

export default class {
  onInit(vitest) {
    this.vitest = vitest;
  }

  // Version 4 has only this method, and versions before 3 only the next.
  onTestRunEnd() {
    this.onFinished();
  }

  onFinished() {
    const { REPEATED, result } = createRequire(import.meta.url)("./preload.cjs");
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

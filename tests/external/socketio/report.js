// What the scripts here say of their cases: a line for each, and the sum in the last one. Knows no protocol.

/** Thrown by a case whose feature the client does not have. The message names it, and the caller checks that name. */
export class Unsupported extends Error {}

export class Report {
  passed = 0;
  failed = 0;

  /** Runs body(); the case holds when it resolves and fails when it throws. */
  async check(name, body) {
    const started = performance.now();
    let said = "";
    try {
      await body();
      this.passed += 1;
      said = "ok      ";
    } catch (error) {
      if (error instanceof Unsupported) {
        console.log(`unsupported ${error.message}: ${name}`);
        return;
      }
      this.failed += 1;
      said = "FAILED  ";
      name += `: ${error.stack}${error.cause ? `, because of ${error.cause}` : ""}`;
    }
    console.log(`${said}${name} (${Math.round(performance.now() - started)} ms)`);
  }

  /** Ends the program; the exit code tells whether all cases held. */
  end() {
    console.log(`${this.passed} passed, ${this.failed} failed`);
    process.exit(this.failed || !this.passed ? 1 : 0);
  }
}

// What came and was not looked at yet. For Node.js and pages.

export class Queue {
  items = [];
  waiting = [];

  push(item) {
    if (this.waiting.length) this.waiting.shift()(item);
    else this.items.push(item);
  }

  /** The oldest, or the next that comes. */
  next() {
    if (this.items.length) return Promise.resolve(this.items.shift());
    return new Promise((resolve) => this.waiting.push(resolve));
  }
}

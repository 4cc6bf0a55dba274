// The calls in progress. Every call joins and leaves the list, and doing that to a `Set` makes V8 rebuild its table again and again.

/** An item's place in a list. Only the list changes it. */
export interface Listed<T> {
  previous: T | undefined;
  next: T | undefined;
}

/** A doubly linked list, oldest first. No change calls a function, so a full stack cannot leave it half done. */
export class TaskList<T extends Listed<T>> {
  #first: T | undefined;
  #last: T | undefined;

  get isEmpty(): boolean {
    return this.#first === undefined;
  }

  /** Does nothing if the task is there already. */
  add(task: T): void {
    if (task === this.#first || task.previous !== undefined) return;
    task.previous = this.#last;
    if (this.#last === undefined) this.#first = task;
    else this.#last.next = task;
    this.#last = task;
  }

  /** Returns false if the task was not there. */
  delete(task: T): boolean {
    const { previous, next } = task;
    if (previous === undefined && task !== this.#first) return false;
    if (previous === undefined) this.#first = next;
    else previous.next = next;
    if (next === undefined) this.#last = previous;
    else next.previous = previous;
    task.previous = undefined;
    task.next = undefined;
    return true;
  }

  /** A copy, so that tasks can leave during a loop over it. */
  toArray(): T[] {
    const tasks: T[] = [];
    for (let task = this.#first; task !== undefined; task = task.next) tasks.push(task);
    return tasks;
  }
}

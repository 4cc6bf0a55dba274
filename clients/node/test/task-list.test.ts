import assert from "node:assert/strict";
import { test } from "node:test";
import { type Listed, TaskList } from "../src/task-list.js";

test("a task list keeps its order, and ignores repetitions", () => {
  interface Named extends Listed<Named> {
    readonly name: string;
  }
  const named = (name: string): Named => ({ name, previous: undefined, next: undefined });
  const [a, b, c] = [named("a"), named("b"), named("c")];
  const list = new TaskList<Named>();
  const names = () => list.toArray().map((task) => task.name);
  for (const task of [a, b, c, a, c]) list.add(task);
  assert.deepEqual([list.delete(b), list.delete(b), names()], [true, false, ["a", "c"]]);
  assert.deepEqual([list.delete(c), names()], [true, ["a"]]);
  list.add(b);
  assert.deepEqual([list.delete(a), names(), list.isEmpty], [true, ["b"], false]);
  assert.deepEqual([list.delete(b), names(), list.isEmpty], [true, [], true]);
});

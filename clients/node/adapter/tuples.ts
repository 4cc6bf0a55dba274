// Tuples in the JSON of the conformance suite.

import * as seriatim from "../src/index.js";
import { type JsonElement, type JsonKey, keyOf } from "./driver.js";

export function tupleOf(elements: JsonElement[]): seriatim.Tuple {
  return elements.map(elementOf);
}

function elementOf(json: JsonElement): seriatim.TupleElement {
  if (json === null || typeof json !== "object") return json;
  if (Array.isArray(json)) return tupleOf(json);
  if (json.int !== undefined) return Number.isSafeInteger(Number(json.int)) ? Number(json.int) : BigInt(json.int);
  if (json.bytes !== undefined) return Buffer.from(json.bytes, "hex");
  if (json.uuid !== undefined) return new seriatim.Uuid(Buffer.from(json.uuid, "hex"));
  if (json.f32 !== undefined) return new seriatim.Float32(Buffer.from(json.f32, "hex").readFloatBE());
  return new seriatim.Float64(Buffer.from(json.f64 as string, "hex").readDoubleBE());
}

export function showTuple(tuple: seriatim.Tuple): JsonElement[] {
  return tuple.map(showElement);
}

function showElement(element: seriatim.TupleElement): JsonElement {
  if (element === null || typeof element === "boolean" || typeof element === "string") return element;
  if (typeof element === "bigint" || typeof element === "number") return { int: String(element) };
  if (element instanceof Uint8Array) return { bytes: Buffer.from(element).toString("hex") };
  if (element instanceof seriatim.Uuid) return { uuid: element.value.replaceAll("-", "") };
  const bits = Buffer.alloc(8);
  if (element instanceof seriatim.Float32) return { f32: bits.toString("hex", 0, bits.writeFloatBE(element.value)) };
  if (element instanceof seriatim.Float64) return { f64: bits.toString("hex", 0, bits.writeDoubleBE(element.value)) };
  return showTuple(element);
}

export function tableKeyOf(key: JsonKey): seriatim.TableKey {
  return typeof key === "string" ? keyOf(key) : tupleOf(key);
}

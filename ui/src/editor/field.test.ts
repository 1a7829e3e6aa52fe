/** Tests for locating a field in a manifest. */
import { expect, test } from "vitest";
import { findFieldRange } from "./field";

const TEXT = `spec:
  containers:
    - image: one
    - image: two
      resources:
        limits: {example.com/gpu: 4}
`;

test.each([
  ["spec.containers[1].image", "two"],
  ["spec.containers[1].resources.limits.example.com/gpu", "4"],
  ["spec.containers[1].resources.limits.memory", "limits"],
  ["spec.containers", "containers"],
  ["status", ""],
])("%s", (field, selected) => {
  expect(TEXT.slice(...findFieldRange(TEXT, field))).toBe(selected);
});

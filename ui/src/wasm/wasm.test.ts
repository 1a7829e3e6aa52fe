/** Tests for module statistics. */
import { expect, test } from "vitest";
import { mergeContainers, type RunningContainer } from "./module";

test("merges container statistics by module", () => {
  const container = (digest: string, size: number) =>
    ({
      name: "app",
      module: { digest },
      instances: 1,
      coldStarts: size,
      warmStarts: 0,
      memoryBytes: size,
      memoryPeakBytes: size,
    }) as RunningContainer;
  expect(mergeContainers([container("a", 2), container("a", 3), container("b", 7)])).toMatchObject([
    { instances: 2, coldStarts: 5, memoryBytes: 5, memoryPeakBytes: 3 },
    { instances: 1 },
  ]);
});

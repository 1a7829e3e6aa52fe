import { expect, test } from "vitest";
import { cascadingDeletions, type GraphObject, ownershipTree, type TreeNode } from "./ownership";

const member = (name: string, ...owners: string[]): GraphObject => ({
  kind: "Thing",
  metadata: {
    name,
    uid: name,
    ownerReferences: owners.map((uid) => ({ uid, name: uid, kind: "Thing", apiVersion: "v1" })),
  },
});
const draw = (branches: TreeNode[]): string =>
  branches
    .map(({ member, children }) => member.metadata.name + (children.length > 0 ? `(${draw(children)})` : ""))
    .join(" ");

test("the tree includes owners and dependents but not siblings", () => {
  const self = member("set", "app");
  expect(
    draw(
      ownershipTree(self, [
        member("app", "unlisted"),
        self,
        member("old", "app"),
        member("a", "set"),
        member("b", "set"),
      ]),
    ),
  ).toBe("unlisted(app(set(a b)))");
});

test("handles ownership cycles", () => {
  const members = [member("a", "b"), member("b", "a")];
  expect(draw(ownershipTree(member("a", "b"), members))).toBe("a(b)");
  expect(cascadingDeletions("a", members)).toEqual([members[1]]);
});

test("cascading deletion skips objects with another owner", () => {
  const members = [member("both", "x", "y"), member("x", "app"), member("y", "app"), member("shared", "x", "other")];
  expect(cascadingDeletions("app", members).map(({ metadata }) => metadata.name)).toEqual(["x", "y", "both"]);
});

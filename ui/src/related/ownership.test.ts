import { expect, test } from "vitest";
import { type Branch, collectedWith, familyOf, type Member } from "./ownership";

const member = (name: string, ...owners: string[]): Member => ({
  kind: "Thing",
  metadata: {
    name,
    uid: name,
    ownerReferences: owners.map((uid) => ({ uid, name: uid, kind: "Thing", apiVersion: "v1" })),
  },
});
const draw = (branches: Branch[]): string =>
  branches
    .map(({ member, children }) => member.metadata.name + (children.length > 0 ? `(${draw(children)})` : ""))
    .join(" ");

test("the tree includes owners and dependents but not siblings", () => {
  const self = member("set", "app");
  expect(
    draw(
      familyOf(self, [member("app", "unlisted"), self, member("old", "app"), member("a", "set"), member("b", "set")]),
    ),
  ).toBe("unlisted(app(set(a b)))");
});

test("handles ownership cycles", () => {
  const members = [member("a", "b"), member("b", "a")];
  expect(draw(familyOf(member("a", "b"), members))).toBe("a(b)");
  expect(collectedWith("a", members)).toEqual([members[1]]);
});

test("cascading deletion skips objects with another owner", () => {
  const members = [member("both", "x", "y"), member("x", "app"), member("y", "app"), member("shared", "x", "other")];
  expect(collectedWith("app", members).map(({ metadata }) => metadata.name)).toEqual(["x", "y", "both"]);
});

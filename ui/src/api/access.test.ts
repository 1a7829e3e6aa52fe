/** Tests for finding the objects that a user may watch by name. */
import { expect, test } from "vitest";
import { namesInRules } from "./access";
import { APPS } from "./resources";

test("finds the Apps that rules grant by name", () => {
  const apiGroups = ["apps.coracle.dev"];
  const rules = [
    { verbs: ["list", "watch"], apiGroups, resources: ["apps"], resourceNames: ["web", "api"] },
    { verbs: ["*"], apiGroups: ["*"], resources: ["*"], resourceNames: ["web", "shop"] },
    { verbs: ["create"], apiGroups, resources: ["apps"], resourceNames: ["write-only"] },
    { verbs: ["watch"], apiGroups, resources: ["releases"], resourceNames: ["web-1"] },
    { verbs: ["watch"], apiGroups: ["other.example"], resources: ["apps"], resourceNames: ["foreign"] },
    { verbs: ["watch"], apiGroups, resources: ["apps"] },
  ];
  expect(namesInRules(rules, APPS)).toEqual(["api", "shop", "web"]);
});

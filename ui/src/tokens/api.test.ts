/** Tests for the paths of access tokens and the login command. */
import { expect, test } from "vitest";
import { loginCommand, tokensPath } from "./api";

test("names cannot escape the path of a token", () => {
  expect(tokensPath("a/b", "..")).toBe("/coracle/v1/namespaces/a%2Fb/tokens/%00");
});

test.each([
  ["https://coracle.example.com", "coracle login https://coracle.example.com"],
  ["http://127.0.0.1:6443", "coracle login https://127.0.0.1:6443"],
])("the login command of a console at %s uses HTTPS", (origin, expected) => {
  expect(loginCommand(origin)).toBe(expected);
});

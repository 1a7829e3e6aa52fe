/** Tests for the health page. Faults that need several machines are simulated in the server's responses. */
import { expect, expectAccessible, test } from "./fixtures";

test("shows a healthy cluster, then its faults, and retains them when the server stops responding", async ({
  page,
  open,
  expectedErrors,
}) => {
  await open("/");
  await page.getByRole("link", { name: "Health" }).click();
  const servers = page.getByRole("region", { name: "Servers" });
  const backups = page.getByRole("region", { name: "Backups" });
  await expect(page.getByText("No problems")).toBeVisible();
  await expect(servers).toContainText("Quorum: 1 of 1 reachable");
  await expect(servers.getByRole("row", { name: /Healthy Leader 0 \d\S+ 0 \d{4}-\d\d-\d\d/ })).toBeVisible();
  await expect(backups).toContainText("No scheduled backups");
  await expect(page.getByRole("row", { name: /^node-1 Online \d+[sm] ago \d/ })).toBeVisible();

  const time = Math.floor(Date.now() / 1000);
  await page.route("**/coracle/v1/members", async (route) => {
    const { members } = await (await route.fetch()).json();
    const lost = { ...members[0], memberId: "ff", name: "lost", role: "voter", health: "unreachable", lag: null };
    await route.fulfill({ json: { members: [...members, lost] } });
  });
  await page.route("**/coracle/v1/servers", async (route) => {
    const [own] = (await (await route.fetch()).json()).servers;
    const recent = [{ name: "scheduled.tar", time: time - 7200, bytes: 2048, complete: false }];
    const lastFailure = { time, message: "the disk is full" };
    const backups = { intervalSeconds: 3600, retention: 5, destination: "/backups", recent, lastFailure };
    await route.fulfill({ json: { servers: [{ ...own, name: "own", backups, connectedNodes: ["node-1"] }] } });
  });
  await expect(page.getByRole("alert").first()).toContainText("No quorum: 1 of 2 servers are reachable");
  await expect(page.getByRole("alert").filter({ hasText: "lost" }).last()).toContainText("member remove ff");
  await expect(backups).toContainText(/Last success\s*2h ago\s*Last failure.*the disk is full/);
  await expect(backups).toContainText("The state of backups on lost is unknown.");
  await backups.getByText("Recent backups").click();
  await expect(backups.getByRole("row", { name: "scheduled.tar Lacks image blobs 2h ago 2 KiB" })).toBeVisible();
  await expect(page.getByRole("row", { name: /^node-1 .* own$/ })).toBeVisible();
  await expectAccessible(page);

  expectedErrors.push(/ERR_FAILED/);
  await page.route("**/coracle/v1/*", (route) => route.abort());
  await expect(page.getByText("Showing the last known state")).toBeVisible();
  await expect(servers.getByRole("row", { name: /^lost Unreachable/ })).toBeVisible();
  await page.unrouteAll({ behavior: "ignoreErrors" });
});

test("shows nothing about the cluster without permission", async ({ page, open, cluster, expectedErrors }) => {
  expectedErrors.push(/403/);
  await open("/health", { token: cluster.tokens.alice });
  await expect(page.getByText("You do not have permission to view servers and backups.")).toBeVisible();
  await expect(page.getByText("You do not have permission to list nodes.")).toBeVisible();
  await expect(page.getByRole("table")).toHaveCount(0);
  await expect(page.getByText("No problems")).toBeHidden();
});

/** What surrounds every view: sign-in, navigation, the palette, themes. */
import { expect, expectAccessible, test } from "./fixtures";

test("an unknown address says so", async ({ page, open }) => {
  await open("/nowhere");
  await expect(page.getByText("The console has no such page.")).toBeVisible();
  await expectAccessible(page);
});

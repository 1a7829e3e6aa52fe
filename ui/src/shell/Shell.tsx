/** What surrounds every view. */
import { type ReactNode, Suspense } from "react";
import { Loading, Toaster } from "../components";

/** The frame around `children`. */
export function Shell({ children }: { children: ReactNode }) {
  return (
    <main>
      <Suspense fallback={<Loading />}>{children}</Suspense>
      <Toaster />
    </main>
  );
}

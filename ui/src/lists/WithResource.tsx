/** Resolves a resource name from the URL. */
import { Shapes } from "lucide-react";
import type { ReactNode } from "react";
import { type DiscoveredResource, findById, refreshDiscovery, useDiscovery } from "../api/discovery";
import { useAsync } from "../api/hooks";
import { EmptyState, ErrorNotice, Loading, Page } from "../components";

/** Renders `children` with the resource named `id`, or a not-found page. */
export function WithResource({ id, children }: { id: string; children: (resource: DiscoveredResource) => ReactNode }) {
  const { resources, loading, error } = useDiscovery();
  const resource = findById(resources, id);
  // Refresh discovery in case the CRD was created recently.
  const refresh = useAsync(resource || loading ? undefined : id, refreshDiscovery);
  if (resource) return children(resource);
  if (loading || refresh.loading) return <Loading />;
  return (
    <Page title={id}>
      {error ? <ErrorNotice error={error} /> : <EmptyState icon={Shapes} title="Resource type not found" />}
    </Page>
  );
}

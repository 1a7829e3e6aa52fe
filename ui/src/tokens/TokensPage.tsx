/** The page that lists, creates and revokes the access tokens of a namespace. */
import { Plus, Ticket } from "lucide-react";
import { useState } from "react";
import { ConfirmDialog } from "../actions/ConfirmDialog";
import { useCan } from "../api/access";
import { request } from "../api/client";
import { useAsync } from "../api/hooks";
import {
  Age,
  Button,
  Card,
  Deadline,
  EmptyState,
  ErrorNotice,
  Loading,
  Notice,
  Page,
  SimpleTable,
  Status,
} from "../components";
import { useAppsOmitted } from "../releases/api";
import { useNamespace } from "../session/namespace";
import { type AccessToken, type CreatedToken, listTokens, TOKENS, tokensPath } from "./api";
import { CreateTokenDialog, NewTokenDialog } from "./dialogs";

const TITLE = "Access tokens";

/** The route `/tokens`. Tokens belong to a namespace, so it shows `default` if all namespaces are selected. */
export default function TokensPage() {
  const namespace = useNamespace() || "default";
  if (!useAppsOmitted()) return <Tokens key={namespace} namespace={namespace} />;
  return (
    <Page title={TITLE}>
      <EmptyState icon={Ticket} title="This cluster does not serve the applications API." />
    </Page>
  );
}

function Tokens({ namespace }: { namespace: string }) {
  const canList = useCan("list", TOKENS, { namespace });
  const canCreate = useCan("create", TOKENS, { namespace });
  const [pages, setPages] = useState(1);
  const [changes, setChanges] = useState(0);
  const [isCreating, setCreating] = useState(false);
  const [created, setCreated] = useState<CreatedToken>();
  const version = canList ? `${pages} ${changes}` : undefined;
  const { value: list, error, loading } = useAsync(version, (signal) => listTokens(namespace, pages, signal));

  const refresh = () => setChanges(changes + 1);
  const onCreated = (token: CreatedToken) => {
    setCreated(token);
    refresh();
  };
  const actions = canCreate && (
    <Button variant="primary" icon={Plus} onPress={() => setCreating(true)}>
      Create a token
    </Button>
  );
  return (
    <Page title={TITLE} parent={`Namespace ${namespace}`} actions={actions}>
      {canList === false && (
        <Notice tone="neutral" title={`You do not have permission to list access tokens in ${namespace}.`}>
          This requires the admin role of the namespace.
        </Notice>
      )}
      <ErrorNotice error={error} action={`list access tokens in ${namespace}`} />
      {loading && <Loading />}
      {list?.items.length === 0 && !list.continue && (
        <Card>
          <EmptyState icon={Ticket} title={`No access tokens in ${namespace}`}>
            A token gives a person or a CI job one role, in an application or in the whole namespace, until it expires.
          </EmptyState>
        </Card>
      )}
      {list && list.items.length > 0 && <TokenTable namespace={namespace} tokens={list.items} onRevoked={refresh} />}
      {list?.continue && (
        <div className="row">
          <Button onPress={() => setPages(pages + 1)}>Show more</Button>
        </div>
      )}
      {isCreating && (
        <CreateTokenDialog namespace={namespace} onCreated={onCreated} onClose={() => setCreating(false)} />
      )}
      {created && !isCreating && <NewTokenDialog token={created} onClose={() => setCreated(undefined)} />}
    </Page>
  );
}

interface TableProps {
  namespace: string;
  tokens: AccessToken[];
  onRevoked: () => void;
}

function TokenTable({ namespace, tokens, onRevoked }: TableProps) {
  const canRevoke = useCan("delete", TOKENS, { namespace });
  const [target, setTarget] = useState<string>();
  const revoke = async (name: string) => {
    await request(tokensPath(namespace, name), { method: "DELETE" });
    onRevoked();
    return `Revoked ${name}.`;
  };
  return (
    <Card flush>
      <SimpleTable label={TITLE} head={["Name", "Role", "Scope", "Created by", "Age", "Expires", "Actions"]}>
        {tokens.map(({ name, role, app, createdBy, createdAt, expiresAt }) => (
          <tr key={name}>
            <td>{name}</td>
            <td>{role}</td>
            <td>{app ? `Application ${app}` : "Whole namespace"}</td>
            <td>{createdBy}</td>
            <td>
              <Age time={createdAt} />
            </td>
            <td>
              {Date.parse(expiresAt) > Date.now() ? (
                <Deadline time={expiresAt} />
              ) : (
                <Status tone="warn">Expired</Status>
              )}
            </td>
            <td>
              {canRevoke && (
                <Button aria-label={`Revoke ${name}`} onPress={() => setTarget(name)}>
                  Revoke
                </Button>
              )}
            </td>
          </tr>
        ))}
      </SimpleTable>
      {target && (
        <ConfirmDialog
          verb="Revoke"
          name={target}
          danger
          run={() => revoke(target)}
          onClose={() => setTarget(undefined)}
        >
          <p>Clients that use this token will lose access. This cannot be undone.</p>
        </ConfirmDialog>
      )}
    </Card>
  );
}

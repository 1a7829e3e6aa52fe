"""Tests the REST API's OpenAPI document with generated clients and Schemathesis. All tests share one cluster."""

import dataclasses
import io
import json
import os
import re
import shutil
import ssl
import sys
import tarfile
import tempfile
from pathlib import Path

import api_reference
import httpx
import hypothesis
import pytest
import requests
import schemathesis
from conftest import CORACLE
from schemathesis.checks import not_a_server_error
from schemathesis.specs.openapi import checks
from support import FREE_PORTS, ROOT, background, read_until, require_tools, run

#: The `cli` sample, whose arguments are steps such as `stdin` and `exit:3`.
MODULE = ROOT / "wasm-samples/prebuilt/cli.wasm"
IMAGE = "coracle.local/samples/cli"
BINARY = "application/octet-stream"
#: What each generated client observes: the output of release 2, the release after a rollback, its output, and the exit
#: code of a module.
CLIENT_RESULTS = ["second\n", 3, "input", 3]

#: The valid and the invalid requests that Schemathesis generates for each operation.
EXAMPLES = 10
CHECKS = [
    not_a_server_error,
    checks.status_code_conformance,
    checks.content_type_conformance,
    checks.response_headers_conformance,
    checks.response_schema_conformance,
]
#: Generated parameters that are removed, because the request could wait for minutes.
WAITING = ["wait", "timeout", "follow", "stream"]
#: Replaces generated values that would start many pods or contact other machines.
HARMLESS = {"image": IMAGE, "issuer": "Cluster", "replicas": 1}


@dataclasses.dataclass
class Cluster:
    url: str
    ca: str
    token: str
    http: httpx.Client
    document: dict


@pytest.fixture(scope="module")
def cluster():
    with tempfile.TemporaryDirectory() as directory:
        data = Path(directory, "data")
        up = f"HOME={directory} exec {CORACLE} up --data-dir {data} {FREE_PORTS} --node-ip auto"
        with background(up) as process:
            kubeconfig = read_until(process, "kubeconfig: ")
            [url] = re.findall(r"server: (\S+)", Path(kubeconfig).read_text())
            create = ["admin", "token", "create", "tests", "--role", "admin", "--kubeconfig", kubeconfig]
            token = run(CORACLE, *create, stderr=None).strip()

            ca = str(data / "pki/ca.crt")
            with httpx.Client(
                base_url=f"{url}/coracle/v1/namespaces/default",
                headers={"Authorization": f"Bearer {token}"},
                verify=ssl.create_default_context(cafile=ca),
                timeout=300,
                trust_env=False,
            ) as http:
                document = http.get(f"{url}/coracle/v1/openapi.json").raise_for_status().json()
                yield Cluster(url, ca, token, http, document)


def test_api_reference_lists_every_operation(cluster: Cluster) -> None:
    page = (ROOT / "docs/reference/rest-api.md").read_text()
    listed = re.findall(r"^\| `([A-Z]+ \S+)` \|", page, re.MULTILINE)
    assert sorted(listed) == sorted(request for request, _ in api_reference.operations(cluster.document))


def test_api_reference_names_are_unchanged(cluster: Cluster) -> None:
    served = api_reference.names(cluster.document)
    if os.environ.get("UPDATE_API_REFERENCE"):
        api_reference.NAMES_FILE.write_text(served)
    recorded = api_reference.NAMES_FILE.read_text()
    assert served == recorded, f"the API has changed; if that is intended, run `{api_reference.UPDATE_COMMAND}`"


def test_python_client_deploys_runs_and_rolls_back(cluster, home, monkeypatch):
    Path("openapi.json").write_text(json.dumps(cluster.document))
    Path("config.yaml").write_text("post_hooks: []")
    options = ["--path=openapi.json", "--config=config.yaml", "--meta=none", "--output-path=generated"]
    run(sys.executable, "-m", "openapi_python_client", "generate", "--fail-on-warning", *options)

    monkeypatch.syspath_prepend(home)
    from generated import AuthenticatedClient
    from generated.api.applications import deploy_app, roll_back_app
    from generated.api.runs import run_app, run_module
    from generated.models import DeployAppType
    from generated.types import File

    client = AuthenticatedClient(cluster.url, cluster.token, verify_ssl=ssl.create_default_context(cafile=cluster.ca))
    common = {"namespace": "default", "client": client, "wait": True}
    app = {**common, "name": "python"}
    module = MODULE.read_bytes()
    for argument in ("stdin", "echo:second"):
        deployed = deploy_app.sync(**app, body=File(io.BytesIO(module)), type_=DeployAppType.JOB, arg=[argument])
        assert deployed.state == "Idle", deployed

    second = run_app.sync(**app)
    rolled_back = roll_back_app.sync(**app)
    first = run_app.sync(**app, body=File(io.BytesIO(b"input")))
    failed = run_module.sync(**common, body=File(io.BytesIO(module)), arg=["exit:3"])
    assert [second.stdout, rolled_back.serving_release, first.stdout, failed.exit_code] == CLIENT_RESULTS


def test_typescript_client_deploys_runs_and_rolls_back(cluster):
    require_tools("node", "openapi-typescript")
    # The directory that contains the generator also has openapi-fetch and the compiler.
    Path("node_modules").symlink_to(Path(shutil.which("openapi-typescript")).resolve().parents[2])
    Path("openapi.json").write_text(json.dumps(cluster.document))
    [_banner, result] = run("openapi-typescript", "openapi.json", "--output", "api.d.ts").splitlines()
    assert "api.d.ts" in result

    shutil.copy(Path(__file__).with_name("openapi_client.mts"), "client.mts")
    options = ["--strict", "--skipLibCheck", "--module", "nodenext", "--target", "es2022"]
    run("node", "node_modules/typescript/bin/tsc", *options, "client.mts")

    script = """
        import { readFileSync } from "node:fs";
        import { exercise } from "./client.mjs";
        const [url, token, file] = process.argv.slice(1);
        console.log(JSON.stringify(await exercise(url, token, readFileSync(file))));
    """
    command = ["node", "--input-type=module", "--eval", script, cluster.url, cluster.token, MODULE]
    assert json.loads(run(*command, env={"NODE_EXTRA_CA_CERTS": cluster.ca})) == CLIENT_RESULTS


def test_admin_token_creates_tokens_in_quick_succession(cluster):
    """Unlike the cluster's administrator, it can bind only Roles that have reached the API server's cache."""
    for number in range(20):
        response = cluster.http.post("tokens", json={"name": f"quick-{number}", "role": "view"})
        assert response.status_code == 201, response.text


def test_schemathesis_finds_no_server_error_or_schema_violation(cluster):
    schema = schemathesis.openapi.from_dict(cluster.document)
    operations = {result.ok().definition.raw["operationId"]: result.ok() for result in schema.get_all_operations()}
    examples = valid_requests(cluster.http)
    assert examples.keys() == operations.keys(), "each operation needs a valid request"

    with requests.Session() as session:
        session.trust_env = False
        headers = {"Authorization": f"Bearer {cluster.token}"}

        def send(case):
            response = case.call(cluster.url, session, headers, verify=cluster.ca, timeout=120)
            case.validate_response(response, checks=CHECKS)
            return response

        # Random requests rarely succeed, so these ensure that the successful responses are checked too.
        for name, example in examples.items():
            response = send(operations[name].Case(**example))
            # Schemathesis cannot open a WebSocket.
            assert response.status_code < 300 or "expected a WebSocket" in response.text, f"{name}: {response.text}"

        # Those requests have deleted some objects.
        for name, example in valid_requests(cluster.http).items():
            for mode in schemathesis.GenerationMode:
                fuzz(operations[name], mode, example["path_parameters"], send)


def fuzz(operation, mode, names, send):
    """Sends generated requests for the objects with these names."""
    parameters = [*operation.query, *operation.headers, *operation.body]
    is_positive = mode == schemathesis.GenerationMode.POSITIVE
    if not (is_positive or parameters or names):
        return
    # Only the path can make a request without other parameters invalid.
    strategy = operation.as_strategy(mode, path_parameters=names if is_positive or parameters else None)

    @hypothesis.settings(
        max_examples=EXAMPLES,
        derandomize=True,
        database=None,
        deadline=None,
        phases=[hypothesis.Phase.generate],
        suppress_health_check=list(hypothesis.HealthCheck),
    )
    @hypothesis.given(strategy)
    def check(case):
        make_harmless(case.query)
        make_harmless(case.body)
        send(case)

    check()


def make_harmless(values):
    if isinstance(values, dict):
        for name in WAITING:
            values.pop(name, None)
        values.update({name: value for name, value in HARMLESS.items() if name in values})
        make_harmless(values.get("options"))


def valid_requests(http):
    """Creates an object of each kind, and returns a request that succeeds for each operation, in a workable order."""

    def call(method, path, **options):
        response = http.request(method, path, **options)
        assert response.is_success, response.text
        return response.json()

    def request(name=None, body=None, media_type=BINARY, query=None, **names):
        names = {"namespace": "default", **names} | ({"name": name} if name else {})
        content = {} if body is None else {"body": body, "media_type": media_type}
        return {"path_parameters": names, "query": query or {}, **content}

    wait = {"wait": "true"}
    job = {"type": "Job", "image": IMAGE, "arg": "echo:done", **wait}
    for name in ("job", "changed", "deleted"):
        call("PUT", f"apps/{name}", params=job)
    call("PUT", "apps/web", params={"migrations": "sql", **wait}, content=service_with_migration())
    call("PATCH", "apps/web", params={"unset": "migrations", "sqlite": "default", **wait})
    call("PUT", "apps/web/keyvalue/default/key", content=b"value")
    backup = call("POST", "apps/web/backups")["name"]
    app_run = request("job", run=call("POST", "apps/job/runs", params=wait)["name"])
    module_run = request(run=call("POST", "runs", params={"image": IMAGE, **wait})["name"])
    writes = {"arg": "write:/output/a=b", **wait}
    app_file = request("job", run=call("POST", "apps/job/runs", params=writes)["name"], path="a")
    module_file = request(run=call("POST", "runs", params={"image": IMAGE, **writes})["name"], path="a")
    value = {"store": "default", "key": "key"}
    json_type = "application/json"

    return {
        "getOpenApi": {"path_parameters": {}},
        "listApps": request(),
        **dict.fromkeys(["getApp", "listReleases", "getAppLogs", "getAppTraffic"], request("web")),
        "inspectModule": request("job", MODULE.read_bytes()),
        "runApp": request("job", b"input", query={"stream": "true"}),
        "listAppRuns": request("job"),
        **dict.fromkeys(["getAppRun", "getAppRunStdout", "getAppRunStderr", "attachAppRun", "cancelAppRun"], app_run),
        "runModule": request(body=MODULE.read_bytes(), query=wait),
        "getAppRunFile": app_file,
        "getModuleRunFile": module_file,
        "listModuleRuns": request(),
        **dict.fromkeys(["getModuleRun", "getModuleRunStdout", "getModuleRunStderr"], module_run),
        **dict.fromkeys(["attachModuleRun", "cancelModuleRun"], module_run),
        "deployPreview": request("job", preview="copy"),
        "listPreviews": request("job"),
        "deployApp": request("changed", query=job),
        "updateApp": request("changed", {"options": {"cpu": "1"}}, "application/merge-patch+json", wait),
        "updateSecrets": request("changed", {"KEY": "value"}, json_type, wait),
        "setPassword": request("changed", {"user": "ann", "password": "secret"}, json_type, wait),
        **dict.fromkeys(["listSecrets", "rollBackApp", "restartApp", "stopApp", "startApp"], request("changed")),
        "deleteApp": request("deleted"),
        "listAppStores": request("web"),
        "listAppKeys": request("web", store="default"),
        "setAppValue": request("web", b"value", **value),
        **dict.fromkeys(["getAppValue", "deleteAppValue"], request("web", **value)),
        "runSql": request("web", {"sql": "SELECT 1, 'text', x'00', NULL"}, json_type),
        **dict.fromkeys(["revertMigration", "listBackups"], request("web")),
        "downloadBackup": request("web", backup=backup),
        "createBackup": request("web"),
        "restoreApp": request("web", query=wait),
        "createToken": request(body={"name": "revoked", "role": "view"}, media_type=json_type),
        "listTokens": request(),
        "revokeToken": request(token="revoked"),
    }


def service_with_migration():
    migration = b"CREATE TABLE IF NOT EXISTS items (name TEXT);"
    entry = tarfile.TarInfo("sql/1.sql")
    entry.size = len(migration)

    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as files:
        files.add(MODULE.with_name("hello.wasm"), "app.wasm")
        files.addfile(entry, io.BytesIO(migration))
    return archive.getvalue()

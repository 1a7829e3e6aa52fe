"""Tests `coracle cluster`, the GitHub Actions and the examples in docs/guides/ci/pipelines.md."""

import os
import re
import shutil
import tempfile
from pathlib import Path

import pytest
import yaml
from conftest import CORACLE
from release.notes import ACTION_STEPS
from support import ROOT, example, require_tools, run, sh

E2E = """#!/bin/sh -e
[ "$(kubectl get deployment hello -o 'jsonpath={.status.readyReplicas}')" = 3 ]
curl -fsS --retry 20 --retry-all-errors "http://$CORACLE_NODE_IP:30080/"
exit "${E2E_STATUS:-0}"
"""


@pytest.fixture
def scratch(monkeypatch):
    """The job's temporary directory."""
    with tempfile.TemporaryDirectory() as directory:
        monkeypatch.setenv("TMPDIR", directory)
        yield Path(directory)


@pytest.fixture
def checkout(user, release, scratch, monkeypatch):
    """Creates the project files that the examples use."""
    require_tools("kubectl", "curl")
    shutil.copy(ROOT / "wasm-samples/prebuilt/hello.wasm", "app.wasm")
    manifest = (ROOT / "wasm-samples/hello.yaml").read_text().replace("coracle.local/samples/hello:latest", "app:v1")
    Path("deploy.yaml").write_text(manifest)
    Path("e2e.sh").write_text(E2E)
    Path("e2e.sh").chmod(0o755)
    monkeypatch.setenv("CORACLE_DOWNLOAD_URL", release.as_uri())


def assert_is_dump(directory):
    texts = [file.read_text(errors="replace") for file in directory.rglob("*") if file.is_file()]
    assert (directory / "coracle.log").exists() and any("app:v1" in text for text in texts)


def test_pipeline_examples_dump_on_failure(checkout, scratch):
    job = yaml.safe_load(example("docs/guides/ci/pipelines.md", "## GitLab CI"))["e2e"]
    assert re.findall(r"sh '(.*)'", example("docs/guides/ci/pipelines.md", "## Jenkins")) == job["script"]
    workflow = yaml.safe_load(example("docs/guides/ci/pipelines.md", "## GitHub Actions"))
    assert [step["run"] for step in workflow["jobs"]["e2e"]["steps"] if "run" in step] == job["script"]
    assert job["script"][1].endswith(example("docs/guides/ci/pipelines.md", "## Any CI system").strip())
    [artifact] = map(Path, job["artifacts"]["paths"])
    assert "Hello from hello-" in sh("\n".join(job["script"]))
    assert not artifact.exists()
    sh(job["script"][1], env={"E2E_STATUS": 7}, status=7)
    assert_is_dump(artifact)
    assert os.listdir(scratch) == []


class Runner:
    """A minimal GitHub Actions runner for the composite actions."""

    def __init__(self, temp):
        self.files = {name: Path(name).absolute() for name in ("GITHUB_ENV", "GITHUB_PATH", "GITHUB_OUTPUT")}
        self.temp = temp
        for file in self.files.values():
            file.touch()

    def env(self):
        exported = dict(line.split("=", 1) for line in self.files["GITHUB_ENV"].read_text().splitlines())
        path = os.pathsep.join([*self.files["GITHUB_PATH"].read_text().splitlines(), os.environ["PATH"]])
        return {**self.files, **exported, "PATH": path, "RUNNER_TEMP": self.temp}

    def step(self, step, inputs=None, directory=""):
        if "run" in step:
            context = {f"inputs.{name}": value for name, value in (inputs or {}).items()}
            env = {name: self.expand(value, context) for name, value in step.get("env", {}).items()}
            env |= {**self.env(), "GITHUB_ACTION_PATH": directory}
            run("bash", "-eo", "pipefail", "-c", step["run"], env=env)
        elif step["uses"].startswith("acme/boat/"):
            directory = ROOT / step["uses"].removeprefix("acme/boat/").partition("@")[0]
            action = yaml.safe_load((directory / "action.yml").read_text())
            defaults = {name: spec.get("default", "") for name, spec in action["inputs"].items()}
            given = step.get("with", {})
            assert given.keys() <= defaults.keys()
            for inner in action["runs"]["steps"]:
                self.step(inner, defaults | given, directory)

    @staticmethod
    def expand(text, context):
        return re.sub(r"\$\{\{ (.*?) }}", lambda m: "" if m[1].startswith("github.") else context[m[1]], text)


def test_github_actions_start_and_dump_cluster(checkout, scratch):
    runner = Runner(scratch)
    steps = yaml.safe_load(ACTION_STEPS.format(repository="acme/boat", version="1.2.3"))
    steps[0]["with"]["download-url"] = os.environ["CORACLE_DOWNLOAD_URL"]
    try:
        for step in steps:
            runner.step(step)
        assert_is_dump(scratch / "coracle-dump")
    finally:
        if "CORACLE_CLUSTER" in runner.env():
            run(CORACLE, "cluster", "delete", runner.env()["CORACLE_CLUSTER"], env=runner.env())
    assert sorted(os.listdir(scratch)) == ["coracle", "coracle-dump"]


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (["--up-flag", "--no-such-flag"], "failed to start the cluster"),
        (["--image", "no such.wasm=a:v1"], "no such.wasm"),
    ],
)
def test_setup_failure_skips_command(scratch, flags, message):
    assert message in run(CORACLE, "cluster", "run", *flags, "--", "touch", "ran", status=1)
    assert not Path("ran").exists() and os.listdir(scratch) == []


def test_rollout_timeout_fails_job(scratch):
    require_tools("kubectl")
    flags = ["--agents", "0", "--timeout", "1", "--manifest", ROOT / "wasm-samples/hello.yaml"]
    Path("coracle-dump/earlier").mkdir(parents=True)
    assert "timed out" in run(CORACLE, "cluster", "run", *flags, "--", "touch", "ran", status=1)
    assert not Path("ran").exists() and len(list(Path().glob("coracle-dump/*/events.txt"))) == 1


def test_rollout_timeout_reports_waiting_pods(scratch):
    require_tools("kubectl")
    manifest = (ROOT / "wasm-samples/hello.yaml").read_text()
    Path("missing.yaml").write_text(manifest.replace("samples/hello", "samples/missing"))
    flags = ["--timeout", "10", "--manifest", "missing.yaml"]
    assert re.search(r"pod hello-\S+ is waiting: \w+", run(CORACLE, "cluster", "run", *flags, "--", "true", status=1))

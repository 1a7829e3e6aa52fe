"""Parses manifests using Kubernetes' YAML conventions."""

import os
from collections.abc import Iterable, Mapping
from pathlib import Path

import yaml

from ._errors import CoracleError

type Manifest = str | os.PathLike | Mapping | Iterable[Mapping]


class _Loader(getattr(yaml, "CSafeLoader", yaml.SafeLoader)):
    """Parses dates and a bare `=` as strings. By default, PyYAML converts dates and rejects `=`."""


for _tag in ("timestamp", "value"):
    _Loader.add_constructor(f"tag:yaml.org,2002:{_tag}", _Loader.construct_yaml_str)


def objects_of(manifest: Manifest) -> list[Mapping]:
    """Returns a manifest's objects in order, flattening any `List`."""
    if isinstance(manifest, os.PathLike):
        manifest = Path(manifest).read_text()
    if isinstance(manifest, str):
        manifest = [document for document in yaml.load_all(manifest, _Loader) if document is not None]
    objects = []
    for document in [manifest] if isinstance(manifest, Mapping) else manifest:
        if not isinstance(document, Mapping):
            raise CoracleError(f"invalid manifest {document!r:.200}: expected an object (pass files as pathlib.Path)")
        if document.get("kind") == "List":
            objects += objects_of(document.get("items") or [])
        elif document.get("apiVersion") and document.get("kind") and (document.get("metadata") or {}).get("name"):
            objects.append(document)
        else:
            raise CoracleError(f"invalid manifest: expected apiVersion, kind and metadata.name: {document!r:.200}")
    return objects

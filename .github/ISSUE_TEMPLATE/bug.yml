name: Bug
description: Report unexpected behavior.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: |
        **Do not report security problems here.** Follow `SECURITY.md` instead.
        Remove tokens, keys and the contents of Secrets from what you paste.
  - type: textarea
    id: what
    attributes:
      label: What happened, and what did you expect?
      description: Quote error messages in full. If another Kubernetes cluster behaves differently, describe how.
    validations:
      required: true
  - type: textarea
    id: steps
    attributes:
      label: Steps to reproduce
      description: A minimal manifest and the commands you ran, including how you started the cluster.
      placeholder: |
        coracle up --ephemeral -f pod.yaml
        kubectl …
      render: shell
    validations:
      required: true
  - type: input
    id: version
    attributes:
      label: Version
      description: The output of `coracle version`. If you built from source, include the commit.
    validations:
      required: true
  - type: input
    id: system
    attributes:
      label: System
      description: Distribution, kernel and architecture (`uname -srm`), and your kubectl or client version.
  - type: textarea
    id: logs
    attributes:
      label: Logs
      description: The stderr output of `coracle -v`. For pod problems, include `kubectl describe pod` and `kubectl logs`.
      render: text

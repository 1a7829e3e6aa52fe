name: Feature
description: Something is missing.
labels: [enhancement]
body:
  - type: textarea
    id: goal
    attributes:
      label: What do you want to do?
      description: The task, not the solution. Say what you do today instead.
    validations:
      required: true
  - type: textarea
    id: kubernetes
    attributes:
      label: How does Kubernetes do it?
      description: The field, flag or API, with a link to its documentation or KEP. Write "not at all" where that is so.
  - type: textarea
    id: proposal
    attributes:
      label: Proposal
      description: If you have one. The decisions in docs/contributing/decisions may say what was tried before.
  - type: checkboxes
    id: help
    attributes:
      label: Would you like to build it?
      options:
        - label: Yes, with some advice on where to begin.

name: Feature
description: Request a feature.
labels: [enhancement]
body:
  - type: textarea
    id: goal
    attributes:
      label: What do you want to do?
      description: Describe your use case and any current workaround.
    validations:
      required: true
  - type: textarea
    id: kubernetes
    attributes:
      label: How does Kubernetes do it?
      description: The field, flag or API, with a link to its documentation or KEP. Leave blank if there is no equivalent.
  - type: textarea
    id: proposal
    attributes:
      label: Proposal
      description: Optional. See docs/contributing/decisions for earlier design decisions.
  - type: checkboxes
    id: help
    attributes:
      label: Would you like to implement it?
      options:
        - label: Yes, with some advice on where to begin.

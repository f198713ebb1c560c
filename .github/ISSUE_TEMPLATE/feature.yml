name: Feature request
description: Suggest a new capability or a change of behaviour.
body:
  - type: textarea
    id: goal
    attributes:
      label: Goal
      description: The task that you want to accomplish, and how you do it today.
    validations:
      required: true
  - type: textarea
    id: proposal
    attributes:
      label: Proposal
      description: The command, option or behaviour that would help.

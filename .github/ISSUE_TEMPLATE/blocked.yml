name: Unsupported workload
description: Pagurus refuses to migrate a process, container or unit that you need to move.
body:
  - type: markdown
    attributes:
      value: The output below contains host, user and file names and addresses. Review it before you post it.
  - type: textarea
    id: workload
    attributes:
      label: Workload
      description: The program, its version, and how it is started.
    validations:
      required: true
  - type: textarea
    id: check
    attributes:
      label: Output of migratectl check
      description: Run `migratectl check PID --to HOST`, which lists every blocker.
      render: text
    validations:
      required: true
  - type: textarea
    id: doctor
    attributes:
      label: Output of migratectl doctor
      description: Run `sudo migratectl doctor` on the source and on the destination.
      render: text
    validations:
      required: true

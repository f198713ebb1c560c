name: Bug report
description: A migration failed, or Pagurus did not behave as documented.
body:
  - type: markdown
    attributes:
      value: |
        Do not report a vulnerability here; follow SECURITY.md instead.
        The output below contains host, user and file names and addresses. Review it before you post it.
  - type: textarea
    id: problem
    attributes:
      label: What happened
      description: The commands that you ran, their output, and the result that you expected.
    validations:
      required: true
  - type: input
    id: version
    attributes:
      label: Version
      description: The output of `migratectl version`, and your distribution.
    validations:
      required: true
  - type: textarea
    id: doctor
    attributes:
      label: Output of migratectl doctor
      description: Run `sudo migratectl doctor` on the source and on the destination. The daemons can be down.
      render: text
    validations:
      required: true
  - type: textarea
    id: migration
    attributes:
      label: Migration report
      description: If a migration is involved, the output of `migratectl show ID`.
      render: text
  - type: textarea
    id: logs
    attributes:
      label: Logs
      description: >-
        Attach the archive that `sudo migratectl debug bundle` writes. It contains no keys, process memory,
        environment or arguments.

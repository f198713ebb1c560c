# A short list, each with its reason.
version: "2"
linters:
  default: none
  enable:
    - depguard    # the layers of ARCHITECTURE.md
    - errorlint   # errors are wrapped with %w and matched with errors.Is and errors.As
    - forbidigo   # no printing from libraries, no time.Sleep in place of an event
    - govet
    - ineffassign
    - misspell
    - modernize   # today's Go
    - nolintlint  # an exception says which rule and why
    - staticcheck
    - unused
  settings:
    misspell:
      ignore-rules: [mosquitto, dnsmasq] # names of programs
    depguard:
      rules:
        grpc:
          files: ["**/parasite/**", "**/pageserver/**", "**/tcprepair/**", "**/migrate/**", "**/trust/**", "!**/proto/**"]
          deny:
            - pkg: google.golang.org/grpc
              desc: only agent, coordinator and cmd know gRPC
        raft:
          files: ["!**/coordinator/**", "!**/e2e/sim/**"]
          deny:
            - pkg: github.com/hashicorp/raft
              desc: only coordinator knows raft, and who simulates its disks and network
        memberlist:
          files: ["!**/cluster/member/**"]
          deny:
            - pkg: github.com/hashicorp/memberlist
              desc: memberlist stands in cluster/member alone
    forbidigo:
      forbid:
        - pattern: ^fmt\.Print(|f|ln)$
          msg: libraries return, daemons log; commands write to cmd.OutOrStdout
        - pattern: ^time\.Sleep$
          msg: wait for the event itself
    staticcheck:
      checks: ["all", "-ST1000", "-ST1003"]
    nolintlint:
      require-explanation: true
      require-specific: true
  exclusions:
    rules:
      - path: \.pb\.go$
        linters: [modernize, staticcheck, forbidigo]
formatters:
  enable: [gofumpt]

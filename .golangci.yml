version: "2"
linters:
  default: none
  enable:
    - bodyclose
    - contextcheck
    - errcheck
    - errorlint
    - forbidigo
    - govet
    - ineffassign
    - misspell
    - nolintlint
    - staticcheck
    - unparam
    - unused
    - usetesting
  settings:
    errcheck:
      exclude-functions:
        - (net.Conn).Close
        - (net.Listener).Close
        - (io.Closer).Close
        - (*github.com/musterhq/muster/sdk.Client).Close
        - (*github.com/musterhq/muster/core/checkpoint.Reader).Close
        - (*net/http.Server).Close
        - (*github.com/musterhq/muster/core/server.connQueue).Close
        - (*github.com/musterhq/muster/core/server.clientConn).Close
        - (*google.golang.org/grpc.ClientConn).Close
        - (*os.File).Close
        - (github.com/musterhq/muster/internal/files/vfs.File).Close
        - (io.ReadCloser).Close
        - github.com/musterhq/muster/internal/base/termescape.Fprintf
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
    forbidigo:
      forbid:
        - pattern: ^time\.(Now|Since|Until|Sleep|After|NewTimer|NewTicker|Tick|AfterFunc)$
          msg: this package is deterministic; pass the time as an argument
        - pattern: ^log\.Fatal.*$
          msg: return the error; only main exits
    staticcheck:
      checks: [all, "-QF*", "-ST1000", "-ST1020", "-ST1021", "-ST1022", "-SA4016"] # QF checks are a matter of style; SA4016 flags protobuf tags written as number<<3 | type
    nolintlint:
      require-explanation: true
      require-specific: true
  exclusions:
    rules:
      # Users' keys and archives are mostly X25519, the only kind that Debian's age-keygen makes.
      - linters: [staticcheck]
        text: 'SA1019: filippo\.io/age\.(ParseRecipients|GenerateX25519Identity|X25519Identity) '
      # Only the deterministic packages must not read the clock.
      - path-except: ^internal/base/interval/|^core/(mvcc|lease|membership|machine|spec|replica|simtest)/|^dnsserver/answer/|^internal/registry/sweep/(addresses|departures|evidence|hosts|kept|overdue|peers|services|state|takeovers)\.go$|_test\.go$
        linters: [forbidigo]
        text: pass the time as an argument
      - path: _test\.go$
        linters: [forbidigo]
        text: time\.(Now|Since|Until|After|NewTimer|NewTicker|Tick|AfterFunc)
      - path: _test\.go$|^internal/test/e2e/harness/
        linters: [errcheck, unparam, bodyclose, contextcheck]
      # The goroutines of a node, a server and an announcement outlive the call and stop on Close.
      - path: ^(core/(node/node|server/open)|discovery/announce)\.go$
        linters: [contextcheck]
      # Recipe handles deliberately use their own context, which ends with the lease.
      - path: ^(recipes|examples)/
        linters: [contextcheck]
        text: Non-inherited new context
      # Shutdown uses its own timeout, because the caller's context may already be canceled.
      - linters: [contextcheck]
        text: Function `(Close|stop|[^`]*Close->close)` should pass the context parameter
      # The router derives from the request's context. Health checks run until the registrar stops,
      # not until the request that defined them ends.
      - path: ^(core/access/router|cmd/internal/agent/consul|registrar/consul/(api|registrations))\.go$
        linters: [contextcheck]
      # Each history epoch has its own context, and prepare derives the context of a relayed call.
      - path: ^sdk/(relay|watch)\.go$
        linters: [contextcheck]
      # The agent's parts implement these interface methods.
      - path: ^cmd/internal/agent/
        linters: [unparam]
        text: \)\.(prepare|reload) - result
      # Opening a profile and verifying a TLS handshake take no context, and have their own timeouts.
      - linters: [contextcheck]
        text: (TLSConfig->TLSConfig\$1|(OpenClient|Load)->Open)` should pass the context parameter
      - path: ^(core/server/adminprofile|cmd/internal/cli/ctl/enroll|internal/identity/profile/enroll)\.go$
        linters: [contextcheck]
        text: Open` should pass the context parameter
      # The findings of contextcheck across packages vary between runs.
      - linters: [nolintlint]
        text: is unused for linter "contextcheck"
      # An event stream uses its request's context.
      - path: ^discovery/httpapi/stream\.go$
        linters: [contextcheck]
      # Examples are programs and may exit from main.
      - path: ^examples/|example_test\.go$
        linters: [forbidigo]
      # These tests use testing/synctest, where sleeping advances the fake clock.
      - path: ^(core/api/v2http|core/transport|sdk|sdk/cache|cmd/internal/backup|cmd/internal/cli/archiveflags|internal/identity/binding|internal/registry|internal/registry/hub|cmd/internal/keysync|internal/protocol/pulse|discovery|discovery/catalog|discovery/probe|registrar)/[a-z_]*_test\.go$
        linters: [forbidigo]
      - path: ^cmd/internal/cli/ctl/snapshot_progress_test\.go$
        linters: [forbidigo]
      # System tests have to poll other processes.
      - path: ^internal/test/(chaos|platform|incidents|e2e|ecosystem)/.*_test\.go$|^internal/test/e2e/harness/
        linters: [forbidigo]
      # The simulator passes a fixed context to its members and ends waits with its own clock.
      - path: ^core/simtest/
        linters: [contextcheck]

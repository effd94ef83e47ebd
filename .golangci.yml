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
        - (github.com/musterhq/muster/internal/vfs.File).Close
        - (io.ReadCloser).Close
        - github.com/musterhq/muster/internal/termescape.Fprintf
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
    forbidigo:
      forbid:
        - pattern: ^time\.(Now|Since|Until|Sleep|After|NewTimer|NewTicker|Tick|AfterFunc)$
          msg: this package is pure, time is an argument
        - pattern: ^log\.Fatal.*$
          msg: return the error; only main exits
    staticcheck:
      checks: [all, "-QF*", "-ST1000", "-ST1020", "-ST1021", "-ST1022", "-SA4016"] # quick fixes are taste; SA4016 dislikes protobuf tags written as number<<3 | type
    nolintlint:
      require-explanation: true
      require-specific: true
  exclusions:
    rules:
      # The clock is forbidden in the pure packages only.
      - path-except: ^internal/interval/|^core/(mvcc|lease|membership|machine|spec|replica|simtest)/|^dnsserver/answer/|_test\.go$
        linters: [forbidigo]
        text: time is an argument
      - path: _test\.go$
        linters: [forbidigo]
        text: time\.(Now|Since|Until|After|NewTimer|NewTicker|Tick|AfterFunc)
      - path: _test\.go$
        linters: [errcheck, unparam, bodyclose, contextcheck]
      # What a node, a server and an announcement begin outlives the call; Close ends it.
      - path: ^(core/(node/node|server/server)|discovery/announce)\.go$
        linters: [contextcheck]
      # Handles carry a context of their own (it ends with the lease): using it is not losing one.
      - path: ^(recipes|examples)/
        linters: [contextcheck]
        text: Non-inherited new context
      # What ends a thing has a time of its own: it must not be cut short by the context that ended.
      - linters: [contextcheck]
        text: Function `(Close|stop|[^`]*Close->close)` should pass the context parameter
      # The router adds to its request's context, and checks end with the registrar, not with the request that defined them.
      - path: ^(core/access/router|internal/agent/consul|registrar/consul/(api|registrations))\.go$
        linters: [contextcheck]
      # A history's epoch has a context of its own, and a relayed call's is derived in prepare.
      - path: ^sdk/(relay|watch)\.go$
        linters: [contextcheck]
      # The agent's parts implement these interface methods.
      - path: ^internal/agent/
        linters: [unparam]
        text: \)\.(prepare|reload) - result
      # What contextcheck follows across packages differs from run to run.
      - linters: [nolintlint]
        text: is unused for linter "contextcheck"
      # A stream of events lives in its request's context.
      - path: ^discovery/httpapi/stream\.go$
        linters: [contextcheck]
      # Examples are programs: their main exits as a user's would. In a
      # synctest bubble sleeping is how time passes.
      - path: ^examples/|example_test\.go$
        linters: [forbidigo]
      - path: ^(core/api/v2http|core/transport|sdk|sdk/cache|internal/binding|discovery|discovery/catalog|discovery/probe|registrar)/[a-z_]*_test\.go$
        linters: [forbidigo]
      # Other processes tell nobody when they are ready: one has to look again.
      - path: ^internal/test/(chaos|platform|e2e|ecosystem)/.*_test\.go$
        linters: [forbidigo]
      # The simulator has no contexts: its members are given one, and its clock ends what waits.
      - path: ^core/simtest/
        linters: [contextcheck]
      # Programs of earlier releases use names that are deprecated now: that they work is the test.
      - path: ^internal/test/compat/
        linters: [staticcheck]
        text: SA1019
formatters:
  enable: [gofumpt]

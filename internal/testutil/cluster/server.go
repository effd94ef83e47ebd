package cluster

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

// serverTimeout limits a server's start and stop, which take a fraction of a second on an idle
// machine.
const serverTimeout = 20 * time.Second

// A Server is a member and the daemon that runs it. A test may change its fields between starts.
type Server struct {
	Member
	Daemon
	DNS     string   // host:port; empty to pass no flag
	Program string   // path of the binary
	Args    []string // come last, so they override the other flags

	subcommand []string // the arguments before the flags
}

// NewServer returns a server that listens on the IP address host and has not been started. It is
// attached to the test as by [Daemon.Attach], and its data and log are kept if the test fails.
func NewServer(tb testing.TB, binary, host, name string, args ...string) *Server {
	tb.Helper()
	home, err := os.MkdirTemp("", "muster-member-") //nolint:usetesting // it is kept if the test fails
	check(tb, err)
	s := &Server{
		Name: name, Dir: filepath.Join(home, "data"), Client: FreeAddrOn(tb, host), Peer: FreeAddrOn(tb, host),
		Daemon: *NewDaemon(name),
		DNS:    FreeAddrOn(tb, host), Program: binary, Args: args, subcommand: []string{"server"},
	}
	tb.Cleanup(func() {
		if !tb.Failed() {
			_ = os.RemoveAll(home) // a leftover temporary directory does not fail the test
		} else if s.SaveLog(home) == nil {
			tb.Logf("the data and log of %s are kept in %s", name, home)
		}
	})
	s.Attach(tb)
	return s
}

// CommandArgs returns the arguments with which Launch runs the server's program.
func (s *Server) CommandArgs() []string {
	args := slices.Concat(s.subcommand, s.Flags())
	if s.DNS != "" {
		args = append(args, "--dns-listen="+s.DNS)
	}
	return slices.Concat(args, FastElections, s.Args)
}

// Launch starts the server and does not wait for it. The process is killed when tb ends, which may
// be a subtest of the test that created the server.
func (s *Server) Launch(tb testing.TB) {
	tb.Helper()
	check(tb, s.Exec(append([]string{s.Program}, s.CommandArgs()...)...))
	tb.Cleanup(s.Process.Kill)
}

// AwaitReady waits until the server has logged [ReadyLine].
func (s *Server) AwaitReady(tb testing.TB) {
	tb.Helper()
	s.Await(tb, serverTimeout, ReadyLine)
}

// Start starts the server and waits until it is ready.
func (s *Server) Start(tb testing.TB) {
	tb.Helper()
	s.Launch(tb)
	s.AwaitReady(tb)
}

// Stop sends SIGTERM, and returns the exit state and the time that the shutdown took.
func (s *Server) Stop(tb testing.TB) (*os.ProcessState, time.Duration) {
	tb.Helper()
	began := time.Now()
	state := s.Terminate(tb, serverTimeout)
	return state, time.Since(began)
}

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/cmd/internal/bench"
	"github.com/musterhq/muster/cmd/musterlab/affinity"
	"github.com/musterhq/muster/internal/base/freeport"
	"github.com/musterhq/muster/internal/load/h2load"
	"github.com/musterhq/muster/internal/load/scrape"
)

// A serverProcess is a server under test. It runs with default settings, in its own directory and
// on free ports.
type serverProcess struct {
	kind    string // such as kindEtcd or kindMuster
	args    []string
	addr    string // client address
	dns     string // DNS address
	dir     string
	core    int                         // -1 if not pinned
	ready   func(context.Context) error // readiness probe; nil means a linearizable read
	cmd     *exec.Cmd
	exited  chan struct{} // closed when cmd has exited
	waitErr error         // valid once exited is closed

	// access holds the client credentials, and clientFlags holds the same credentials as flags for
	// bench subcommands. Both are empty without TLS.
	access      h2load.Access
	clientFlags []string
}

const (
	kindEtcd   = "etcd"
	kindMuster = "muster"
)

// newServer prepares a single-member cluster in dir.
func newServer(kind, binary, dir string, core int) (*serverProcess, error) {
	members, err := newCluster(kind, binary, dir, core, 1)
	if err != nil {
		return nil, err
	}
	return members[0], nil
}

// newCluster prepares n members of one cluster. The first member uses dir, and the others use
// subdirectories of dir.
func newCluster(kind, binary, dir string, core, n int) ([]*serverProcess, error) {
	addrs, err := freeAddrs(3 * n)
	if err != nil {
		return nil, err
	}
	return newClusterAt(kind, binary, dir, core, addrs)
}

// newClusterAt is like newCluster, but takes the addresses: first those for all members' clients,
// then those for their peers, and then those for DNS.
func newClusterAt(kind, binary, dir string, core int, addrs []string) (members []*serverProcess, err error) {
	n := len(addrs) / 3
	var initial []string
	for i, peer := range addrs[n : 2*n] {
		initial = append(initial, fmt.Sprintf("m%d=http://%s", i, peer))
	}
	for i := range n {
		name, client, peer := fmt.Sprint("m", i), "http://"+addrs[i], "http://"+addrs[n+i]
		s := &serverProcess{kind: kind, addr: addrs[i], dns: addrs[2*n+i], dir: dir, core: core}
		if i > 0 {
			s.dir = filepath.Join(dir, name)
		}
		if err := os.MkdirAll(s.dir, 0o700); err != nil {
			return nil, err
		}
		s.args = []string{
			binary, "--data-dir", filepath.Join(s.dir, "data"), "--name", name,
			"--listen-client-urls", client, "--advertise-client-urls", client,
			"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", strings.Join(initial, ","),
		}
		if kind == kindMuster {
			s.args = append(slices.Insert(s.args, 1, "server"), "--dns-listen", s.dns)
		}
		members = append(members, s)
	}
	return members, nil
}

// freeAddrs returns n loopback addresses with unused ports, which stay reserved while a server starts.
func freeAddrs(n int) ([]string, error) {
	var addrs []string
	for range n {
		addr, release, err := freeport.Reserve("127.0.0.1")
		if err != nil {
			return nil, err
		}
		time.AfterFunc(startTimeout, release)
		addrs = append(addrs, addr)
	}
	return addrs, nil
}

// defaultEnviron returns environ without the variables that would change a server's settings.
func defaultEnviron(environ []string) []string {
	return slices.DeleteFunc(slices.Clone(environ), func(v string) bool {
		return slices.ContainsFunc([]string{"ETCD_", "MUSTER_", "GOGC=", "GOMAXPROCS=", "GOMEMLIMIT=", "GODEBUG="}, func(p string) bool {
			return strings.HasPrefix(v, p)
		})
	})
}

// startTimeout limits the time until a server's first response.
const startTimeout = 3 * time.Minute

// start starts the server and returns the time until its first successful probe.
func (s *serverProcess) start(ctx context.Context) (time.Duration, error) {
	log, err := os.OpenFile(s.logFile(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return 0, err
	}
	defer log.Close()
	// The process is not bound to ctx, so that stop can shut it down cleanly.
	cmd := exec.CommandContext(context.WithoutCancel(ctx), s.args[0], s.args[1:]...)
	cmd.Stdout, cmd.Stderr, cmd.Env = log, log, defaultEnviron(os.Environ())
	// Ctrl-C must reach only this program, which then stops the server.
	cmd.SysProcAttr = ownGroup()
	began := time.Now()
	if err := startOn(cmd, s.core); err != nil {
		return 0, fmt.Errorf("start %s: %w", s.kind, err)
	}
	s.cmd, s.exited = cmd, make(chan struct{})
	go func() {
		s.waitErr = cmd.Wait()
		close(s.exited)
	}()
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for {
		err := s.probe(ctx)
		if err == nil {
			return time.Since(began), nil
		}
		select {
		case <-time.After(2 * time.Millisecond):
			continue
		case <-s.exited:
			err = fmt.Errorf("the process exited: %w", errors.Join(s.waitErr, errors.New(s.lastLog())))
		case <-ctx.Done():
		}
		return 0, fmt.Errorf("%s did not become ready: %w", s.kind, err)
	}
}

// startAll starts the members of a cluster together, because none is ready without a quorum.
func startAll(ctx context.Context, members []*serverProcess) error {
	starts, ctx := errgroup.WithContext(ctx)
	for _, s := range members {
		starts.Go(func() error {
			_, err := s.start(ctx)
			return err
		})
	}
	return starts.Wait()
}

// metrics returns the server's metrics whose names start with one of prefixes.
func (s *serverProcess) metrics(ctx context.Context, prefixes ...string) (scrape.Metrics, error) {
	scraper := scrape.New(s.addr)
	defer scraper.Close()
	return scraper.Read(ctx, prefixes...)
}

// probe checks once whether the server is ready.
func (s *serverProcess) probe(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if s.ready != nil {
		return s.ready(ctx)
	}
	read := bench.NewCall(bench.RangeMethod, &pb.RangeRequest{Key: []byte("0")}, nil)
	return bench.CallAll(ctx, s.addr, s.access, read)
}

func (s *serverProcess) logFile() string { return filepath.Join(s.dir, s.kind+".log") }

// lastLog returns the last line of the server's log.
func (s *serverProcess) lastLog() string {
	b, err := os.ReadFile(s.logFile())
	if err != nil {
		return err.Error()
	}
	b = bytes.TrimSpace(b)
	return string(b[bytes.LastIndexByte(b, '\n')+1:])
}

// stopTimeout is how long stop waits before it kills the server.
const stopTimeout = time.Minute

// stop sends a signal to the server and waits for it to exit. It does nothing if the server is not
// running.
func (s *serverProcess) stop(sig syscall.Signal) error {
	if s.cmd == nil {
		return nil
	}
	defer func() { s.cmd = nil }()
	if err := s.cmd.Process.Signal(sig); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("stop %s: %w", s.kind, err)
	}
	select {
	case <-s.exited:
		return nil
	case <-time.After(stopTimeout):
		_ = s.cmd.Process.Kill()
		<-s.exited
		return fmt.Errorf("killed %s because it was still running %v after the signal %v", s.kind, stopTimeout, sig)
	}
}

// restart stops the server with sig and returns the time that it takes to start again.
func (s *serverProcess) restart(ctx context.Context, sig syscall.Signal) (time.Duration, error) {
	if err := s.stop(sig); err != nil {
		return 0, err
	}
	return s.start(ctx)
}

// kill ends the server at once, and keeps its directory.
func (s *serverProcess) kill() error { return s.stop(syscall.SIGKILL) }

// remove kills the server and deletes its directory.
func (s *serverProcess) remove() error {
	return errors.Join(s.kill(), os.RemoveAll(s.dir))
}

func (s *serverProcess) pid() int { return s.cmd.Process.Pid }

// pinning holds the cores of the server and the generator, or -1 if they are not pinned.
type pinning struct{ server, generator int }

// pin chooses two cores. It pins nothing if there is only one core or the system lacks CPU
// affinity.
func pin() pinning {
	cores, err := affinity.Cores()
	if err != nil || len(cores) < 2 {
		return pinning{-1, -1}
	}
	return pinning{cores[0], cores[1]}
}

// startOn starts cmd pinned to core, or unpinned if core is negative.
func startOn(cmd *exec.Cmd, core int) error {
	if core < 0 {
		return cmd.Start()
	}
	return affinity.StartOn(cmd, core)
}

// startPiped starts cmd with pipes to its input and from its output.
func startPiped(cmd *exec.Cmd) (in io.WriteCloser, out io.Reader, err error) {
	if in, err = cmd.StdinPipe(); err != nil {
		return nil, nil, err
	}
	if out, err = cmd.StdoutPipe(); err != nil {
		return nil, nil, err
	}
	return in, out, cmd.Start()
}

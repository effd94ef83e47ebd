package chaos

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	testcluster "github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
)

// A member is a muster server with its supervisor. The supervisor restarts a killed process
// immediately, and fails the test if a process exits unexpectedly.
type member struct {
	cluster      *cluster
	name         string
	client, peer string // host:port
	dir          string // data directory
	wrap, args   []string
	out          *program.Output

	mu struct {
		sync.Mutex
		proc     *program.Process
		pardoned *program.Process // the process that is expected to exit
		held     chan struct{}    // if not nil, restarts wait until it is closed
		// refusal is the error message with which the process is expected to exit. The member is
		// not restarted after that exit.
		refusal string
		state   string        // --initial-cluster-state
		initial string        // --initial-cluster
		offset  time.Duration // offset of the monotonic clock, set with a time namespace
		lives   int
	}
}

// command returns the command line for the next start.
func (m *member) command() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	var c []string
	c = append(c, m.wrap...)
	if len(m.wrap) > 0 && m.mu.offset != 0 {
		s := fmt.Sprint(int64(m.mu.offset / time.Second))
		c = append(c, "unshare", "--time", "--monotonic", s, "--boottime", s)
	}
	c = append(c, muster, "server", "--allow-insecure", "--dns-listen=",
		"--initial-cluster="+m.mu.initial, "--initial-cluster-state="+m.mu.state)
	identity := testcluster.Member{Name: m.name, Dir: m.dir, Client: m.client, Peer: m.peer}
	return slices.Concat(c, identity.Flags(), testcluster.FastElections, m.args)
}

// supervise runs the member until the cluster ends.
func (m *member) supervise(ctx context.Context) {
	for ctx.Err() == nil {
		if held := m.heldBack(); held != nil {
			select {
			case <-held:
			case <-ctx.Done():
			}
			continue
		}
		c := m.command()
		p, err := program.Start(m.out, "", nil, c[0], c[1:]...)
		if err != nil {
			m.cluster.fail("cannot start %s: %v", m.name, err)
			return
		}
		m.mu.Lock()
		m.mu.proc = p
		m.mu.lives++
		m.mu.Unlock()
		if m.heldBack() != nil { // restarts were blocked while the process was starting
			m.kill()
		}
		select {
		case <-p.Done:
		case <-ctx.Done():
			p.Kill()
			return
		}
		if !m.mayHaveEnded(p) {
			m.cluster.fail("%s exited unexpectedly (%v); output:\n%s", m.name, p.Cmd.ProcessState, program.Tail(p.Log()))
			return
		}
	}
}

func (m *member) heldBack() chan struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.held
}

// mayHaveEnded reports whether the exit of process p was expected. If p exited with the error
// message that the test expects, mayHaveEnded also prevents the member from being restarted. A real
// supervisor would likewise leave a failed service down.
func (m *member) mayHaveEnded(p *program.Process) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.refusal != "" && p.Cmd.ProcessState.ExitCode() == 1 && strings.Contains(lastLine(p.Log()), m.mu.refusal) {
		if m.mu.held == nil {
			m.mu.held = make(chan struct{})
		}
		return true
	}
	return m.mu.pardoned == p
}

func lastLine(s string) string {
	s = strings.TrimSuffix(s, "\n")
	return s[strings.LastIndexByte(s, '\n')+1:]
}

// signal sends sig to the current process, if any. If pardon is true, an exit of the process does
// not fail the test.
func (m *member) signal(sig syscall.Signal, pardon bool) *program.Process {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := m.mu.proc
	if p == nil {
		return nil
	}
	if pardon {
		m.mu.pardoned = p
	}
	if err := p.Cmd.Process.Signal(sig); err != nil && !errors.Is(err, os.ErrProcessDone) {
		m.cluster.fail("%v to %s: %v", sig, m.name, err)
	}
	return p
}

// killed is the state of a member when it received SIGKILL.
type killed uint8

const (
	nobody   killed = iota // the process had already exited
	starting               // the process was not ready yet
	serving
)

// kill sends SIGKILL. The supervisor restarts the member.
func (m *member) kill() killed {
	was := m.process()
	p := m.signal(syscall.SIGKILL, true)
	switch {
	case was == nil || was != p:
		return nobody
	case strings.Contains(p.Log(), testcluster.ReadyLine):
		return serving
	default:
		return starting
	}
}

// down stops the member with sig and keeps it down until up is called. It returns the time that the
// member took to exit.
func (m *member) down(sig syscall.Signal) (time.Duration, error) {
	began := time.Now()
	m.mu.Lock()
	if m.mu.held == nil {
		m.mu.held = make(chan struct{})
	}
	m.mu.Unlock()
	p := m.signal(sig, true)
	if p == nil {
		return 0, nil
	}
	if !p.ExitsWithin(waitTimeout()) {
		return 0, fmt.Errorf("%s still runs %v after %v", m.name, waitTimeout(), sig)
	}
	return time.Since(began), nil
}

func (m *member) up() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.held != nil {
		close(m.mu.held)
		m.mu.held = nil
	}
}

// process returns the running process, or nil.
func (m *member) process() *program.Process {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.proc == nil || m.mu.proc.Ended() {
		return nil
	}
	return m.mu.proc
}

func (m *member) incarnation() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.lives
}

// get sends a GET request to the client port.
func (m *member) get(ctx context.Context, path string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+m.client+path, nil)
	if err != nil {
		return "", err
	}
	resp, err := m.cluster.http.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s%s: %s: %s", m.name, path, resp.Status, body)
	}
	return string(body), err
}

func (m *member) ready(ctx context.Context) error {
	_, err := m.get(ctx, "/readyz")
	return err
}

// saveLog writes the output of all of the member's processes next to its data.
func (m *member) saveLog(home string) error {
	return os.WriteFile(filepath.Join(home, m.name+".log"), []byte(m.out.String()), 0o600)
}

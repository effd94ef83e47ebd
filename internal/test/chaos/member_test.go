package chaos

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"time"

	testcluster "github.com/musterhq/muster/internal/testutil/cluster"
)

// A member is a muster server with its supervisor.
type member struct {
	testcluster.Member
	*testcluster.Supervisor
	cluster *cluster
	daemon  *testcluster.Daemon
	// The fields below may be changed while the member is down.
	host  host
	state string // --initial-cluster-state
}

// command returns the command line for the next start.
func (m *member) command() []string {
	c := slices.Clone(m.host.wrap)
	if m.host.offset != 0 {
		s := fmt.Sprint(int64(m.host.offset / time.Second))
		c = append(c, "unshare", "--time", "--monotonic", s, "--boottime", s)
	}
	c = append(c, muster, "server", "--allow-insecure", "--dns-listen=", m.cluster.initial, "--initial-cluster-state="+m.state)
	// The load compacts only what every watcher has received. A member on a small volume would compact more.
	c = append(c, "--auto-compaction-retention=0")
	return slices.Concat(c, m.Flags(), testcluster.FastElections, m.host.args)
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
	switch p := m.End(m.cluster.t, syscall.SIGKILL); {
	case p == nil:
		return nobody
	case strings.Contains(p.Log(), testcluster.ReadyLine):
		return serving
	default:
		return starting
	}
}

// down stops the member with sig and keeps it down until Up is called. It returns the time that the
// member took to exit.
func (m *member) down(sig syscall.Signal) time.Duration {
	m.cluster.t.Helper()
	return m.Down(m.cluster.t, sig, waitTimeout())
}

// get sends a GET request to the client port.
func (m *member) get(ctx context.Context, path string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+m.Client+path, nil)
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
		err = fmt.Errorf("%s%s: %s: %s", m.Name, path, resp.Status, body)
	}
	return string(body), err
}

func (m *member) ready(ctx context.Context) error {
	_, err := m.get(ctx, "/readyz")
	return err
}

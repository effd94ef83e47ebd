package brokerload

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/pprof"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/freeport"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/load/process"
)

// timeout limits the start of a cluster, and the wait for the last messages of a run.
const timeout = time.Minute

// A cluster holds the running servers of one [System].
type cluster struct {
	System
	dir       string
	pki       *PKI
	servers   []Server
	processes []*exec.Cmd
	releases  []func() // of the reserved ports
}

// startCluster starts n servers for a load in a temporary directory. It does not wait for them.
func startCluster(ctx context.Context, system System, n int, l load) (_ *cluster, err error) {
	c := &cluster{System: system}
	if c.dir, err = os.MkdirTemp("", "muster-bench-"); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			c.close()
		}
	}()

	if l.secure {
		if c.pki, err = newPKI(c.dir, l.senders.programs+l.receivers.programs); err != nil {
			return nil, err
		}
	}
	dirs := make([]string, n)
	for i := range dirs {
		if dirs[i], err = os.MkdirTemp(c.dir, ""); err != nil {
			return nil, err
		}
	}
	var portErr error
	c.servers, err = system.Servers(dirs, func() string {
		addr, release, err := freeport.Reserve("127.0.0.1")
		portErr = errors.Join(portErr, err)
		if err == nil {
			c.releases = append(c.releases, release)
		}
		return addr
	}, c.pki)
	if err := errors.Join(err, portErr); err != nil {
		return nil, err
	}

	log, err := os.Create(c.logFile())
	if err != nil {
		return nil, err
	}
	defer log.Close()
	for i, s := range c.servers {
		cmd := exec.CommandContext(ctx, s.Command[0], s.Command[1:]...)
		cmd.Stdout, cmd.Stderr, cmd.Env = log, log, []string{"HOME=" + dirs[i]}
		if err := cmd.Start(); err != nil {
			return nil, err
		}
		c.processes = append(c.processes, cmd)
	}
	return c, nil
}

func (c *cluster) logFile() string { return filepath.Join(c.dir, "log") }

// close kills the servers and deletes their files.
func (c *cluster) close() {
	for _, cmd := range c.processes {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}
	for _, release := range c.releases {
		release()
	}
	_ = os.RemoveAll(c.dir)
}

// create waits until every server accepts clients, and creates a channel. It returns the servers'
// addresses, beginning with that of the channel's leader.
func (c *cluster) create(ctx context.Context, ch Channel) (addrs []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	var leader int
	for _, s := range c.servers {
		for leader, err = c.createAt(ctx, ch, s); err != nil; leader, err = c.createAt(ctx, ch, s) {
			if !retry.Sleep(ctx, 50*time.Millisecond) {
				log, _ := os.ReadFile(c.logFile())
				log = log[max(0, len(log)-1000):]
				return nil, fmt.Errorf("the cluster is not ready: %w; its log ends with:\n%s", err, log)
			}
		}
	}
	for i := range c.servers {
		addrs = append(addrs, c.servers[(leader+i)%len(c.servers)].Addr)
	}
	return addrs, nil
}

func (c *cluster) createAt(ctx context.Context, ch Channel, s Server) (leader int, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	client, err := c.connectAs(ctx, Admin, []string{s.Addr})
	if err != nil {
		return 0, err
	}
	defer client.Close() //nolint:errcheck // it has nothing in progress
	return client.Create(ctx, ch, c.servers)
}

func (c *cluster) connectAs(ctx context.Context, user string, addrs []string) (Client, error) {
	config, err := c.pki.clientTLS(user)
	if err != nil {
		return nil, err
	}
	return c.Connect(ctx, addrs, config)
}

func (c *cluster) addUsers(ctx context.Context, addrs []string) error {
	client, err := c.connectAs(ctx, Admin, addrs)
	if err != nil {
		return err
	}
	defer client.Close() //nolint:errcheck // it has nothing in progress
	return client.AddUsers(ctx, c.pki.Users)
}

// cpu returns the CPU time that the servers and this process have used, or 0 if it is unavailable.
func (c *cluster) cpu() (servers, clients time.Duration) {
	for _, cmd := range c.processes {
		used, _ := process.CPU(cmd.Process.Pid)
		servers += used
	}
	clients, _ = process.CPU(os.Getpid())
	return servers, clients
}

// profile writes CPU profiles of this process and of the servers to files whose names begin with
// prefix. It takes the duration d, rounded down to seconds.
func (c *cluster) profile(ctx context.Context, prefix string, d time.Duration) error {
	config, err := c.pki.clientTLS(Admin)
	if err != nil {
		return err
	}
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}}
	f, err := os.Create(prefix + "-clients.prof")
	if err != nil {
		return err
	}
	defer f.Close()
	if err := pprof.StartCPUProfile(f); err != nil {
		return err
	}
	defer pprof.StopCPUProfile()

	var wg sync.WaitGroup
	errs := make([]error, len(c.servers))
	for i, s := range c.servers {
		url := fmt.Sprintf("%s/debug/pprof/profile?seconds=%d", s.Profile, max(1, d/time.Second))
		wg.Go(func() { errs[i] = download(ctx, client, url, fmt.Sprintf("%s-server%d.prof", prefix, i)) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

func download(ctx context.Context, client *http.Client, url, path string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("GET %s: %s", url, resp.Status)
	}
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return err
	}
	return os.WriteFile(path, body, 0o600)
}

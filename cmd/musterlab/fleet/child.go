package fleet

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/prometheus/procfs"

	"github.com/musterhq/muster/internal/load/process"
	"github.com/musterhq/muster/internal/testutil/program"
)

// A child is a process that can be restarted, and that dies with the benchmark. It is safe for
// concurrent use.
type child struct {
	name  string
	dir   string // its home, which also holds its log
	args  []string
	env   []string
	cores string // if set, the cores that it may use
	files []*os.File
	pprof string // the URL of its profiles, if it serves them

	mu     sync.Mutex
	cmd    *exec.Cmd
	exited chan struct{}
	spent  time.Duration // CPU time of the processes that have exited
}

// environ returns an environment in which no setting and no profile of the user applies.
func environ(home string) []string {
	return []string{"HOME=" + home, "XDG_CONFIG_HOME=" + filepath.Join(home, ".config"), "PATH=" + os.Getenv("PATH")}
}

func (c *child) logFile() string { return filepath.Join(c.dir, c.name+".log") }

func (c *child) start() error {
	log, err := os.OpenFile(c.logFile(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	args := c.args
	if c.cores != "" {
		args = append([]string{"taskset", "--cpu-list", c.cores}, args...)
	}
	cmd := exec.Command(args[0], args[1:]...) //nolint:noctx // stop ends it
	// The log goes through a pipe, so that it does not count as the child's disk writes.
	pipe := struct{ io.Writer }{log}
	cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = pipe, pipe, c.files
	cmd.Env, cmd.SysProcAttr = append(environ(c.dir), c.env...), program.WithParent()
	if err := cmd.Start(); err != nil {
		return errors.Join(err, log.Close())
	}
	exited := make(chan struct{})
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cmd, c.exited = cmd, exited
	go func() {
		_ = cmd.Wait() // alive reports an unexpected exit
		log.Close()
		c.mu.Lock()
		defer c.mu.Unlock()
		c.cmd, c.spent = nil, c.spent+cmd.ProcessState.UserTime()+cmd.ProcessState.SystemTime()
		close(exited)
	}()
	return nil
}

// stop sends a signal and waits until the process has exited. It kills a process that takes a
// minute.
func (c *child) stop(signal syscall.Signal) {
	c.mu.Lock()
	cmd, exited := c.cmd, c.exited
	c.mu.Unlock()
	if cmd == nil {
		return
	}
	_ = cmd.Process.Signal(signal) // this fails only if it has exited
	defer time.AfterFunc(time.Minute, func() { _ = cmd.Process.Kill() }).Stop()
	<-exited
}

// signal sends a signal if the process is running.
func (c *child) signal(signal syscall.Signal) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cmd != nil {
		_ = c.cmd.Process.Signal(signal) // this fails only if it has exited
	}
}

// pid returns 0 if the process is not running.
func (c *child) pid() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cmd == nil {
		return 0
	}
	return c.cmd.Process.Pid
}

// alive returns an error with the end of the log if the process is not running.
func (c *child) alive() error {
	if c.pid() != 0 {
		return nil
	}
	log, _ := os.ReadFile(c.logFile())
	return fmt.Errorf("%s has exited: %s", c.name, bytes.TrimSpace(log[max(0, len(log)-400):]))
}

// await calls ready until it succeeds, the process exits or startTimeout has passed.
func (c *child) await(ctx context.Context, ready func(context.Context) error) error {
	var dead error
	err := poll(ctx, startTimeout, 20*time.Millisecond, func(ctx context.Context) error {
		if dead = c.alive(); dead != nil {
			return nil
		}
		return ready(ctx)
	})
	if err != nil {
		return fmt.Errorf("%s is not ready: %w", c.name, err)
	}
	return dead
}

// cpu returns the CPU time of all runs.
func (c *child) cpu() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cmd == nil {
		return c.spent
	}
	running, _ := process.CPU(c.cmd.Process.Pid) // zero while it exits
	return c.spent + running
}

// resident returns the resident memory in MiB.
func (c *child) resident() (float64, error) {
	m, err := process.MemoryOf(c.pid())
	if err != nil {
		return 0, errors.Join(c.alive(), err)
	}
	return float64(m.Resident) / (1 << 20), nil
}

// blockWrites returns the bytes that the process has caused to be written to block devices. It does
// not include the file system's own journal.
func (c *child) blockWrites() (int64, error) {
	p, err := procfs.NewProc(c.pid())
	if err != nil {
		return 0, err
	}
	stats, err := p.IO()
	return int64(stats.WriteBytes) - stats.CancelledWriteBytes, err
}

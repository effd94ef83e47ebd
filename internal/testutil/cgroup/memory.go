package cgroup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
)

// sampleInterval is how often a Memory reads its usage. The kernel's own peak includes the page
// cache, which grows to the limit in any group that writes files.
const sampleInterval = 20 * time.Millisecond

// LimitMemory has a process killed if the group needs more than the given number of bytes. The
// group cannot use swap instead.
func (g *Group) LimitMemory(bytes int) error {
	if g.v1 {
		return errors.Join(
			g.limitSwap("memory.memsw.limit_in_bytes", -1), // it may never be the lower one
			g.set("memory.limit_in_bytes", bytes),
			g.set("memory.swappiness", 0),
			g.limitSwap("memory.memsw.limit_in_bytes", bytes),
		)
	}
	return errors.Join(g.set("memory.max", bytes), g.limitSwap("memory.swap.max", 0))
}

// limitSwap sets a file that exists only if the kernel accounts for swap.
func (g *Group) limitSwap(file string, bytes int) error {
	if err := g.set(file, bytes); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// CountOOMKills returns how many of the group's processes the kernel has killed for lack of memory.
func (g *Group) CountOOMKills() (int64, error) {
	if g.v1 {
		return g.readField("memory.oom_control", "oom_kill")
	}
	return g.readField("memory.events", "oom_kill")
}

// readAnonymous returns the bytes of the group's memory that no file backs.
func (g *Group) readAnonymous() (int64, error) {
	if g.v1 {
		return g.readField("memory.stat", "total_rss")
	}
	return g.readField("memory.stat", "anon")
}

func (g *Group) readField(file, name string) (int64, error) {
	text, err := os.ReadFile(filepath.Join(g.dir, file))
	if err != nil {
		return 0, err
	}

	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(line, name+" "); ok {
			return strconv.ParseInt(strings.TrimSpace(value), 10, 64)
		}
	}
	return 0, fmt.Errorf("%s has no field %s: use a newer kernel", file, name)
}

// A Memory is a group with a memory limit that tracks its peak usage.
type Memory struct {
	*Group
	stop    context.CancelFunc
	sampler sync.WaitGroup

	mu   sync.Mutex
	peak int64
}

// NewMemory creates a group with a limit in bytes. It tracks the peak until ctx ends.
func NewMemory(ctx context.Context, limit int) (*Memory, error) {
	g, err := New("memory")
	if err != nil {
		return nil, err
	}
	if err := g.LimitMemory(limit); err != nil {
		return nil, errors.Join(err, g.Remove())
	}

	ctx, stop := context.WithCancel(ctx)
	m := &Memory{Group: g, stop: stop}
	m.sampler.Go(func() {
		for range retry.Ticks(ctx, sampleInterval) {
			now, _ := g.readAnonymous() // TakePeak reports a lasting failure
			m.mu.Lock()
			m.peak = max(m.peak, now)
			m.mu.Unlock()
		}
	})
	return m, nil
}

// TakePeak returns the most bytes of anonymous memory that were in use since the previous call.
func (m *Memory) TakePeak() (int64, error) {
	now, err := m.readAnonymous()

	m.mu.Lock()
	defer m.mu.Unlock()
	peak := max(m.peak, now)
	m.peak = 0
	return peak, err
}

// Remove stops the tracking and removes the group, whose processes must have ended.
func (m *Memory) Remove() error {
	m.stop()
	m.sampler.Wait()
	return m.Group.Remove()
}

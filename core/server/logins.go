package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/files/atomicfile"
)

// A member keeps simple tokens in memory, and their users cannot get new ones without a quorum. The
// member therefore saves the tokens when it closes, and at intervals while it has no leader. After
// a restart it accepts them as read-only tokens.

const (
	// leaderCheckInterval is how often the member checks whether it must save the tokens.
	leaderCheckInterval = 2 * time.Second
	// loginSaveInterval is how often the tokens are saved again while there is no leader.
	loginSaveInterval = 30 * time.Second
)

// awaitReplay waits until the member has replayed its log, or has stopped. Before that, the
// member's last known users may be the outdated ones from its checkpoint.
func (s *Server) awaitReplay(ctx context.Context) error {
	n, ok := s.node.(interface{ Replayed() bool })
	for ok && !n.Replayed() && s.node.Err() == nil {
		if !retry.Sleep(ctx, 2*time.Millisecond) {
			return context.Cause(ctx)
		}
	}
	return nil
}

func (s *Server) loginsPath() string { return filepath.Join(s.cfg.DataDir, datadir.Logins) }

func (s *Server) loadLogins() {
	data, err := os.ReadFile(s.loginsPath())
	if err == nil {
		err = s.lastKnown.Load(data)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.log.Warn("cannot read the saved logins; their users must log in again", "file", s.loginsPath(), "error", err)
	}
}

func (s *Server) saveLogins() {
	data, err := s.lastKnown.Save()
	if data != nil {
		err = atomicfile.WriteFile(s.loginsPath(), atomicfile.Options{}, data)
	} else if err == nil {
		err = os.Remove(s.loginsPath())
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.log.Warn("cannot save the logins; their users must log in again after a restart", "file", s.loginsPath(), "error", err)
	}
}

// keepLogins saves the tokens while the member has no leader, and once more when it closes.
func (s *Server) keepLogins() {
	defer close(s.loginsSaved)
	defer s.saveLogins()
	var saved time.Time
	for retry.Sleep(s.ctx, leaderCheckInterval) {
		if s.node.Leader() != 0 {
			saved = time.Time{}
		} else if time.Since(saved) >= loginSaveInterval {
			s.saveLogins()
			saved = time.Now()
		}
	}
}

func (s *Server) registerLoginMetrics(registry *prometheus.Registry) error {
	counter := func(name, help string, read func() uint64) error {
		return registry.Register(prometheus.NewCounterFunc(prometheus.CounterOpts{Name: name, Help: help}, func() float64 { return float64(read()) }))
	}
	err := cmp.Or(
		counter("muster_server_password_hashes_total", "Number of bcrypt hashes computed for logins and for new passwords.", s.passwords.Hashes),
		counter("muster_server_login_tickets_accepted_total", "Number of logins that needed no hash because the client had a ticket.", s.tickets.Accepted),
		counter("muster_server_logins_deferred_total", "Number of logins refused because too many others were waiting for a hash.", s.passwords.Deferred),
	)
	if err != nil {
		return fmt.Errorf("cannot register the login metrics: %w", err)
	}
	return nil
}

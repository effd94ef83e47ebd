package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/musterhq/muster/core/transport"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/process/config"
)

// finishFounding performs the replicated steps of --init. Each step is safe to repeat. No client is
// served until the saved settings record that all are done, so a later start cannot undo anything
// that an operator has changed.
func (s *Server) finishFounding(password string) error {
	if err := s.bootstrapAuth(password); err != nil {
		return err
	}
	if err := s.untilDone("listing the CAs", s.issuer.Bootstrap); err != nil {
		return err
	}
	if len(s.cfg.ClusterAddresses) > 0 {
		if err := s.issuer.SetAddresses(s.ctx, s.cfg.ClusterAddresses); err != nil {
			return fmt.Errorf("--cluster-address: %w", err)
		}
	}
	if s.cfg.recordsAutoCompaction() {
		s.recordAutoCompaction(s.ctx)
	}
	if !s.cfg.OwnAdminProfile {
		if err := s.writeAdminProfile(); err != nil {
			return err
		}
	}
	if err := s.ctx.Err(); err != nil {
		return err
	}
	s.cfg.managed.founding = false
	if err := s.cfg.saveSettings(); err != nil {
		return err
	}
	s.founded = true
	s.log.Info("created a secure cluster", "admin-profile", s.adminProfile)
	return nil
}

// untilDone repeats step until it succeeds, is refused for good, or the member closes.
func (s *Server) untilDone(what string, step func(context.Context) error) error {
	for logged := false; ; logged = true {
		err := step(s.ctx)
		if refusal := new(enroll.Refusal); err == nil || errors.As(err, &refusal) && refusal.Final() {
			return err
		}
		if !logged && s.ctx.Err() == nil {
			s.log.Info(what+" failed; retrying", "error", err)
		}
		if !retry.Sleep(s.ctx, 100*time.Millisecond) {
			return context.Cause(s.ctx)
		}
	}
}

// Founded reports whether this start created the cluster with Config.Init. It also returns the name
// or directory of the admin profile that this start wrote, if any. Call it once the member is ready.
func (s *Server) Founded() (founded bool, adminProfile string) { return s.founded, s.adminProfile }

// survivorWait is how long a new cluster's first member listens for the members of an earlier one.
// They dial a member that is down five times a second.
const survivorWait = 500 * time.Millisecond

// checkNoSurvivors returns an error if a running cluster still counts on a member at this address,
// or if a stopped one has left its admin profile. Otherwise a member that lost its disk, and still
// has --init in its unit file, would create a second cluster.
func (s *Server) checkNoSurvivors(ctx context.Context) error {
	evidence := s.cfg.survivorInProfile(ctx)
	if evidence == "" {
		evidence = s.awaitPeer(ctx)
	}
	if evidence == "" {
		return cmp.Or(ctx.Err(), s.cfg.checkNoAdminProfile()) //nolint:contextcheck // opening a profile never waits
	}
	return config.Invalid(fmt.Errorf("--init: this address belongs or belonged to a member of a running cluster (%s), "+
		"but %s holds no data: if that is the wrong directory, set --data-dir; "+
		"if the data is lost, run %s and start with --enroll-file instead of --init; "+
		"to create a new cluster, stop the old members or remove this member from them, "+
		"and set --admin-profile to another name",
		evidence, s.cfg.DataDir,
		termescape.Command("muster ctl token create --for member --name %s", termescape.ShellWord(s.cfg.Name))))
}

// awaitPeer describes the first machine that begins a TLS handshake on a peer listener within
// survivorWait. It returns "" if there is none.
func (s *Server) awaitPeer(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, survivorWait)
	defer cancel()
	deadline, _ := ctx.Deadline()
	found := make(chan string, 1)
	var readers sync.WaitGroup
	stop := transport.AcceptUntilStopped(s.listeners.peer, func(conn net.Conn) {
		readers.Go(func() {
			defer conn.Close()
			var first [1]byte
			if conn.SetDeadline(deadline) != nil {
				return
			}
			if _, err := conn.Read(first[:]); err == nil && first[0] == tlsRecord {
				select {
				case found <- fmt.Sprintf("%s connects to the peer port", hostOf(conn)):
				default:
				}
			}
		})
	})
	defer readers.Wait()
	defer stop()
	select {
	case evidence := <-found:
		return evidence
	case <-ctx.Done():
		return ""
	}
}

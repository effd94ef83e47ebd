package server

import (
	"context"
	"crypto"
	"strings"
	"time"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/profile"
)

// ownAdminInterval is how often a member checks the profile of its own administrator.
const ownAdminInterval = 2 * time.Second

// keepOwnAdminProfile implements Config.OwnAdminProfile. Nobody may use the profile for months, so
// the member renews it. A rotation of the CAs would otherwise wait for it.
func (s *Server) keepOwnAdminProfile() {
	if s.node.WaitReady(s.ctx) != nil {
		return
	}

	needsRoot := s.cfg.NewAdminProfile // only once, so that a later demotion lasts
	for failed := false; s.ctx.Err() == nil; retry.Sleep(s.ctx, ownAdminInterval) {
		if s.node.Leader() == 0 {
			continue
		}
		err := s.maintainOwnAdminProfile(needsRoot)
		if err != nil && !failed && s.ctx.Err() == nil {
			s.log.Warn("cannot update this member's admin profile; retrying", "error", err)
		}
		failed = err != nil
		needsRoot = needsRoot && failed
	}
}

// maintainOwnAdminProfile creates or renews the profile. With needsRoot, it also replaces one that
// has lost the root role.
func (s *Server) maintainOwnAdminProfile(needsRoot bool) error {
	dir, err := s.cfg.adminProfileDir()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(s.ctx, 5*profileTimeout)
	defer cancel()
	if needsRoot {
		if err := s.node.ReadBarrier(ctx); err != nil {
			return err
		}
	}

	users, name := s.node.View().Auth, enroll.AdminOf(s.cfg.Name)
	user := enroll.User(enroll.Client, name)
	p, err := profile.Open(dir)
	// Another member's profile is not kept, or members that share dir would fill the disk.
	if err == nil && !strings.HasPrefix(p.User(), enroll.User(enroll.Client, enroll.AdminOf(""))) {
		if err := s.moveProfileAside(dir); err != nil {
			return err
		}
	}

	admitted := err == nil && p.ClusterID() == s.node.ClusterID() && users.Admits(user, enroll.KeyOf(p.Certificate()))
	if !admitted || (needsRoot && !users.Identity(user).IsAdmin()) {
		_, err = profile.Replace(dir, enroll.Client, func(key crypto.PublicKey) (enroll.Response, error) {
			resp, err := s.issuer.AddClient(ctx, name, []string{auth.Root}, key)
			resp.Cluster = s.node.ClusterID()
			return resp, err
		})
		return err
	}
	if p.Generation() != users.Trust().Generation || p.Lags(s.node.ClusterID(), s.listMembers()) {
		return p.Renew(ctx)
	}
	return p.Maintain(ctx)
}

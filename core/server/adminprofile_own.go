package server

import (
	"context"
	"crypto"
	"time"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/issuer"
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
	for failed := false; s.ctx.Err() == nil; retry.Sleep(s.ctx, ownAdminInterval) {
		if s.node.Leader() == 0 {
			continue
		}
		err := s.maintainOwnAdminProfile()
		if err != nil && !failed && s.ctx.Err() == nil {
			s.log.Warn("cannot update this member's admin profile; retrying", "error", err)
		}
		failed = err != nil
	}
}

func (s *Server) maintainOwnAdminProfile() error {
	dir, err := s.cfg.adminProfileDir()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(s.ctx, 5*profileTimeout)
	defer cancel()
	users, name := s.node.View().Auth, issuer.AdminOf(s.cfg.Name)
	p, err := profile.Open(dir)
	if err != nil || p.ClusterID() != s.node.ClusterID() || !users.Admits(enroll.User(enroll.Client, name), enroll.KeyOf(p.Certificate())) {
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

package server

import (
	"context"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/authn"
)

// outageUsers authenticates callers. A restart loses the tokens and the verified passwords that a
// member keeps in memory. So that their users can go on reading, a member that has started without
// a quorum falls back on the saved logins and the last known passwords.
type outageUsers struct {
	*authn.Users
	server *Server
}

// Authenticate implements access.Users.
func (u outageUsers) Authenticate(ctx context.Context, c access.Credentials) (access.Caller, error) {
	if c.Token != "" && u.server.node.InOutage() {
		return u.server.lastKnown.Authenticate(ctx, c)
	}
	return u.Users.Authenticate(ctx, c)
}

// authenticateBasic checks HTTP basic credentials; see outageUsers.
func (s *Server) authenticateBasic(ctx context.Context, name, password string) (access.Caller, error) {
	if s.node.InOutage() {
		return s.lastKnown.Authenticate(ctx, access.Credentials{Password: &access.Password{Name: name, Password: password, From: access.Remote(ctx)}})
	}
	return s.basic.Authenticate(ctx, name, password)
}

package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/files/textfile"
)

// A cluster bootstrapped with --initial-root-password-file creates the root user and enables
// authentication before any member serves a client. Connections wait until then.

// bootstrapAuthRevision is the auth revision after root has been added and granted its role. A
// higher revision shows that the bootstrap is over. Enabling authentication does not increase the
// revision, but disabling it does. A member that restarts with --initial-root-password-file
// therefore does not undo "auth disable".
const bootstrapAuthRevision = 3

// maxPasswordBytes is bcrypt's limit.
const maxPasswordBytes = 72

// rootPassword returns the first line of --initial-root-password-file. It rejects any password that
// the cluster would reject, because with such a password the cluster could never start serving.
func (c *Config) rootPassword() (string, error) {
	line, err := textfile.FirstLine(c.InitialRootPasswordFile)
	switch {
	case err != nil:
		return "", fmt.Errorf("--initial-root-password-file: %w", err)
	case line == "":
		return "", fmt.Errorf("--initial-root-password-file %s: the first line is empty: put the password on the first line", c.InitialRootPasswordFile)
	case len(line) > maxPasswordBytes:
		return "", fmt.Errorf("--initial-root-password-file %s: the password has %d bytes: use at most %d", c.InitialRootPasswordFile, len(line), maxPasswordBytes)
	}
	return line, nil
}

// bootstrapPassword returns the root password if this member is bootstrapping a cluster with
// authentication. Otherwise it returns "" without reading the password file, so the file may be
// deleted after the bootstrap. A cluster that already has keys does not count as bootstrapping,
// because it has served clients.
func (s *Server) bootstrapPassword() (string, error) {
	if s.cfg.InitialRootPasswordFile == "" || s.cfg.InitialClusterState != "new" || s.pastBootstrap() {
		return "", nil
	}
	return s.cfg.rootPassword()
}

// pastBootstrap reports whether it is too late to create the root user. If the cluster already has
// keys, it was bootstrapped earlier and this member has only joined it. That does not apply to
// --init, which knows that no client has been served.
func (s *Server) pastBootstrap() bool {
	v := s.node.View()
	return authBootstrapped(v.Auth) || v.KV.Rev() > 1 && !s.cfg.managed.founding
}

func authBootstrapped(users *auth.State) bool {
	return users.Enabled || users.Revision > bootstrapAuthRevision
}

// openClientPort starts serving clients. It first finishes --init, or enables authentication if
// password is not empty.
func (s *Server) openClientPort(password string) {
	if password != "" || s.cfg.managed.founding {
		bootstrap, what := s.bootstrapAuth, "initial authentication"
		if s.cfg.managed.founding {
			bootstrap, what = s.finishFounding, "--init"
		}
		s.startup.WaitsFor("waiting for the root user to be created, which requires a majority of the members")
		if err := bootstrap(password); err != nil {
			for _, lis := range slices.Concat(s.listeners.client, s.listeners.http) {
				lis.Close()
			}
			if s.ctx.Err() == nil {
				s.fail(fmt.Errorf("%s: %w", what, err))
			}
			return
		}
	}
	s.admitClients()
	if s.cfg.NewAdminProfile && !s.founded && !s.cfg.OwnAdminProfile {
		// After a reset of the CAs, the old profile seems to work until the reset is replicated.
		_ = s.issuer.Bootstrap(s.ctx) // the issuer retries, and reports its own problems
		if err := s.writeAdminProfile(); err != nil && s.ctx.Err() == nil {
			s.adminProfile = ""
			s.log.Error("--new-admin-profile failed", "error", err) // the clients still need this member
		}
	}
	if s.cfg.managed.saved != nil {
		s.wg.Go(s.keepPeers)
	}
	if s.cfg.OwnAdminProfile {
		s.wg.Go(s.keepOwnAdminProfile)
	}
	close(s.clientsServed)
}

// bootstrapAuth creates the root user and enables authentication. All initial members attempt this
// concurrently, so it returns as soon as any of them has succeeded. With an empty password, root
// cannot log in until it is given one.
func (s *Server) bootstrapAuth(password string) error {
	conn, err := s.InProcess().Conn(access.Part{Name: "founding"})
	if err != nil {
		return err
	}
	defer conn.Close()
	users := pb.NewAuthClient(conn)
	for logged := false; ; {
		err := s.node.ReadBarrier(s.ctx)
		if err == nil {
			if s.pastBootstrap() {
				return nil
			}
			_, err = users.UserAdd(s.ctx, &pb.AuthUserAddRequest{Name: auth.Root, Password: password})
			if err == nil || errors.Is(rpctypes.Error(err), rpctypes.ErrUserAlreadyExist) {
				_, err = users.UserGrantRole(s.ctx, &pb.AuthUserGrantRoleRequest{User: auth.Root, Role: auth.Root})
			}
			if err == nil {
				_, err = users.AuthEnable(s.ctx, &pb.AuthEnableRequest{})
			}
			if err == nil {
				continue
			}
			// InvalidArgument usually means that the password was rejected. The exception is when
			// another member has already enabled authentication: this anonymous call then fails
			// with the same code.
			if status.Code(err) == codes.InvalidArgument && !authBootstrapped(s.node.View().Auth) {
				return fmt.Errorf("--initial-root-password-file: %w", err) // retrying cannot help
			}
		}
		if !logged {
			logged = true
			s.log.Info("waiting for the root user to be created before serving clients", "error", err)
		}
		if !retry.Sleep(s.ctx, 100*time.Millisecond) {
			return context.Cause(s.ctx)
		}
	}
}

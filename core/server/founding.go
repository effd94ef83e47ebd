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
	"github.com/musterhq/muster/internal/retry"
	"github.com/musterhq/muster/internal/textfile"
)

// A cluster that is founded with --initial-root-password-file has its root user, and users on, before the first client
// gets a word in at any member: connections wait until then.

// foundingRevision is that of users and roles once root has been added and given his role, which turning users on
// leaves as it is. Turning them off raises it: they stay off, whoever is started again with the flag.
const foundingRevision = 3

// longestPassword is how many bytes bcrypt takes.
const longestPassword = 72

// rootPassword is the first line of --initial-root-password-file. It is refused here if the cluster would refuse it, which
// could then never be served.
func (c *Config) rootPassword() (string, error) {
	line, err := textfile.FirstLine(c.InitialRootPasswordFile)
	switch {
	case err != nil:
		return "", fmt.Errorf("--initial-root-password-file: %w", err)
	case line == "":
		return "", fmt.Errorf("--initial-root-password-file %s: the first line is empty: write the password there", c.InitialRootPasswordFile)
	case len(line) > longestPassword:
		return "", fmt.Errorf("--initial-root-password-file %s: the password has %d bytes: write one of at most %d", c.InitialRootPasswordFile, len(line), longestPassword)
	}
	return line, nil
}

// foundingPassword is root's while this member founds a cluster with users on, else empty: the file may be gone once it
// is founded. A cluster that holds keys has had clients, and so was founded before.
func (s *Server) foundingPassword() (string, error) {
	v := s.node.View()
	if s.cfg.InitialRootPasswordFile == "" || s.cfg.InitialClusterState != "new" || v.KV.Rev() > 1 || hasFounded(v.Auth) {
		return "", nil
	}
	return s.cfg.rootPassword()
}

func hasFounded(users *auth.State) bool { return users.Enabled || users.Revision > foundingRevision }

// letClientsIn opens the client port, after users are on if there is a password for root.
func (s *Server) letClientsIn(password string) {
	if password != "" {
		s.doorman.WaitsFor("clients are let in once the cluster has its root user, for which a majority of the members must run")
		if err := s.foundUsers(password); err != nil {
			for _, lis := range slices.Concat(s.listeners.client, s.listeners.http) {
				lis.Close()
			}
			s.check("the founding of users", err)
			return
		}
	}
	s.admitClients()
	close(s.open)
}

// foundUsers returns once users are on, whichever member turned them on: all try, and what one finds done another did.
func (s *Server) foundUsers(password string) error {
	conn, err := s.InProcess().Conn(access.Part{Name: "founding"})
	if err != nil {
		return err
	}
	defer conn.Close()
	users := pb.NewAuthClient(conn)
	for told := false; ; {
		err := s.node.ReadBarrier(s.ctx)
		if err == nil {
			// A cluster with keys was founded before, and this member has joined it.
			if v := s.node.View(); hasFounded(v.Auth) || v.KV.Rev() > 1 {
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
			// A call without a user has that code, too, once another member has turned users on.
			if status.Code(err) == codes.InvalidArgument && !hasFounded(s.node.View().Auth) {
				return fmt.Errorf("--initial-root-password-file: %w", err) // it would stay so
			}
		}
		if !told {
			told = true
			s.log.Info("clients wait until the cluster has its root user", "error", err)
		}
		if !retry.Sleep(s.ctx, 100*time.Millisecond) {
			return context.Cause(s.ctx)
		}
	}
}

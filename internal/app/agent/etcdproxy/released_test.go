package etcdproxy

import (
	"bytes"
	"log/slog"
	"os"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/identity/binding"
)

// The test's accounts file was written by an agent of release 0.3.0. It lets the user anne read
// config/.
func TestReleasedAccountsFileAnswersTheSameUsersInAnOutage(t *testing.T) {
	p := &Proxy{cfg: Config{Dir: t.TempDir(), Logger: slog.New(slog.DiscardHandler)}, logins: newLogins(), binding: binding.New(binding.Config{})}
	released, file := must(os.ReadFile("testdata/etcd-accounts-0.3.0")), p.cfg.path(accountsFile)
	must(0, os.WriteFile(file, released, 0o600))
	a, r := openAccess(p, nil), &rig{T: t}

	_, err := a.logInOffline(t.Context(), &pb.AuthenticateRequest{Name: "anne", Password: "wrong"})
	r.wantError("a wrong password", err, rpctypes.ErrGRPCAuthFailed)
	_, err = a.logInOffline(t.Context(), &pb.AuthenticateRequest{Name: "root", Password: "secret"})
	r.wantError("another user", err, errUnconfirmed)
	anne := caller{token: must(a.logInOffline(t.Context(), &pb.AuthenticateRequest{Name: "anne", Password: "secret"})).Token}
	r.wantError("a permitted key", a.authorize(anne, &pb.RangeRequest{Key: []byte("config/limit")}), nil)
	r.wantError("another key", a.authorize(anne, &pb.RangeRequest{Key: []byte("other")}), rpctypes.ErrGRPCPermissionDenied)

	// A file that the current code writes must still be readable after a downgrade.
	must(0, os.Remove(file))
	openAccess(p, nil).save(a.state.Load())
	if written := must(os.ReadFile(file)); !bytes.Equal(written, released) {
		t.Errorf("the accounts were written as %s; want %s", written, released)
	}
}

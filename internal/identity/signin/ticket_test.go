package signin

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// fakeMember answers each login with the same trailer and error.
type fakeMember struct {
	pb.AuthClient
	trailer metadata.MD
	err     error
	ticket  string      // from the last login
	logins  []time.Time // when each login arrived
}

func (m *fakeMember) Authenticate(ctx context.Context, _ *pb.AuthenticateRequest, opts ...grpc.CallOption) (*pb.AuthenticateResponse, error) {
	md, _ := metadata.FromOutgoingContext(ctx)
	m.ticket, m.logins = md.Get(TicketKey)[0], append(m.logins, time.Now())
	*opts[0].(grpc.TrailerCallOption).TrailerAddr = m.trailer
	return nil, m.err
}

func (m *fakeMember) logIn(t *testing.T, a *Account, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	return logInAt(ctx, m, a)
}

func logInAt(ctx context.Context, m pb.AuthClient, a *Account) error {
	return a.LogIn(ctx, Login{
		Done: func() bool { return false }, Password: func() string { return "right" },
		Status: func(context.Context) (*pb.AuthStatusResponse, error) { return new(pb.AuthStatusResponse), nil },
		Authenticate: func(ctx context.Context, password string) error {
			_, err := a.Send(ctx, m, "ann", password)
			return err
		},
	})
}

func TestTheTicketIsSavedPrivatelyAndADamagedFileIsReplaced(t *testing.T) {
	t.Parallel()
	path, log := filepath.Join(t.TempDir(), "ticket"), slog.New(slog.DiscardHandler)
	for _, damaged := range []string{"", "muster login ticket 2\nabc\n", fileHeader, fileHeader + "a\x00b\n"} {
		if err := errors.Join(os.WriteFile(path, []byte(damaged), 0o600), os.Chmod(path, 0o644)); err != nil {
			t.Fatal(err)
		}
		m := &fakeMember{trailer: metadata.Pairs(TicketKey, "abc")}
		for _, want := range []string{noTicket, "abc", "abc"} {
			if err := m.logIn(t, OpenAccount(path, log), time.Minute); err != nil || m.ticket != want {
				t.Fatalf("%q: sent %q, want %q: %v", damaged, m.ticket, want, err)
			}
			m.trailer = nil
		}
		if kept, err := os.ReadFile(path + ".damaged"); err != nil || string(kept) != damaged {
			t.Errorf("set aside %q, want %q: %v", kept, damaged, err)
		}
		if info, err := os.Stat(path); err != nil || runtime.GOOS != "windows" && info.Mode() != 0o600 {
			t.Errorf("the file is %v, %v", info, err)
		}
	}
}

func TestRetriesAtABusyMemberSlowDownAcrossCalls(t *testing.T) {
	for _, timeout := range []time.Duration{100 * time.Millisecond, 5 * time.Second, time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			m, a := &fakeMember{trailer: metadata.Pairs(RetryKey, "2000"), err: rpctypes.ErrGRPCRequestTooManyRequests}, NewAccount()
			for calls, began := 0, time.Now(); time.Since(began) < time.Minute; calls++ {
				if err := m.logIn(t, a, timeout); !IsBusy(err) || calls > 1000 {
					t.Fatalf("call %d with a timeout of %v: %v", calls, timeout, err)
				}
			}
			gaps := map[time.Duration]bool{}
			for i, at := range m.logins[1:] {
				gap, least := at.Sub(m.logins[i]), []time.Duration{1, 1, 2, 4}[min(i, 3)]*time.Second
				gaps[gap] = true
				if gap < least || gap > 2*least {
					t.Errorf("with a timeout of %v, retry %d came after %v", timeout, i+1, gap)
				}
			}
			if len(gaps) < 6 {
				t.Errorf("the pauses are %v, want many different ones", gaps)
			}
			m.trailer, m.err = nil, nil
			if err := m.logIn(t, a, time.Minute); err != nil || a.deferrals != 0 {
				t.Errorf("once the member has time: %v, %d deferrals", err, a.deferrals)
			}
		})
	}
}

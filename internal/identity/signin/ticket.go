package signin

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/internal/files/statefile"
)

// TicketKey is the metadata key of a login ticket, in the header of an Authenticate call and in its
// trailer. A member sends a ticket only to a client that sent this key.
const TicketKey = "muster-login-ticket"

const (
	noTicket   = "none"
	maxTicket  = 1024
	fileHeader = "muster login ticket 1\n"
)

// Send makes the Authenticate call, with the account's ticket. Only Login.Authenticate may call it.
func (a *Account) Send(ctx context.Context, auth pb.AuthClient, name, password string) (*pb.AuthenticateResponse, error) {
	var trailer metadata.MD
	ctx = metadata.AppendToOutgoingContext(ctx, TicketKey, cmp.Or(a.ticket, noTicket))
	r, err := auth.Authenticate(ctx, &pb.AuthenticateRequest{Name: name, Password: password}, grpc.Trailer(&trailer))
	// A ticket comes even with an error, if the login failed after the password was verified.
	if v := trailer.Get(TicketKey); len(v) > 0 && isTicket(v[0]) {
		a.ticket = v[0]
		_ = a.file.Save([]byte(fileHeader + a.ticket + "\n")) // a failure is logged
	}
	if v := trailer.Get(RetryKey); len(v) > 0 && err != nil {
		a.deferLogins(v[0])
	} else if err == nil {
		a.deferrals = 0
	}
	return r, err
}

// isTicket reports whether s can be sent as a ticket. Only a member can tell whether it is valid.
func isTicket(s string) bool {
	return s != "" && len(s) <= maxTicket && !strings.ContainsFunc(s, func(r rune) bool { return r <= ' ' || r > '~' })
}

// OpenAccount returns an Account that keeps its ticket in a file, so that the first login after a
// restart needs no hash. Members ignore a ticket of another user, password or cluster. A file that
// is damaged or cannot be written costs only a hash. If path is empty, nothing is saved.
//
// Use it only for a password that the host stores anyway: with a copy of the cluster's state, the
// ticket allows that password to be guessed quickly.
func OpenAccount(path string, log *slog.Logger) *Account {
	a := NewAccount()
	a.file = statefile.File{Path: path, Loss: "the first login may be slow", Log: log}
	_ = a.file.Load(a.decodeTicket) // a damaged file is set aside and logged
	return a
}

func (a *Account) decodeTicket(data []byte) error {
	ticket, ok := strings.CutPrefix(strings.TrimSuffix(string(data), "\n"), fileHeader)
	if !ok || !isTicket(ticket) {
		return errors.New("the file is damaged or has an unknown version")
	}
	a.ticket = ticket
	return nil
}

package agent

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

func TestGuessesDoNotLockOutVerifiedPasswords(t *testing.T) {
	f := newTenants(t)
	f.start(withBothAPIs + asDefaultUser + "etcd-listen: 127.0.0.1:0\n")
	f.awaitReady()
	conn, err := grpc.NewClient(f.address("etcd-listen"), grpc.WithTransportCredentials(insecure.NewCredentials()))
	f.ok(err)
	defer conn.Close()
	member, err := grpc.NewClient(strings.TrimPrefix(f.agent.cfg.access.Endpoints[0], "http://"), grpc.WithTransportCredentials(insecure.NewCredentials()))
	f.ok(err)
	defer member.Close()
	logIn := func(ctx context.Context, name, password string) error {
		_, err := pb.NewAuthClient(conn).Authenticate(ctx, &pb.AuthenticateRequest{Name: name, Password: password})
		return err
	}
	f.call("http", "ann:ann-1", "DELETE /v1/agent/services/none", http.StatusNotFound)

	ctx, cancel := context.WithCancel(f.ctx)
	var guessers sync.WaitGroup
	defer guessers.Wait()
	defer cancel()
	users, c := []string{"guest", "host", "ann"}, f.agent.callers
	for _, name := range users {
		var answered atomic.Int64
		for i := range 60 {
			guessers.Go(func() {
				guess := fmt.Sprint("wrong-", i)
				if i%2 == 0 {
					_ = logIn(ctx, name, guess)
				} else {
					_, _ = c.Token(c.WithToken(ctx, name+":"+guess))
				}
				answered.Add(1)
			})
		}
		f.await("the member delays the guesses", func() bool { return answered.Load() >= 5 })
		if name == "host" { // the agent logs in as "host" directly, not through its limit on guesses
			f.done(pb.NewAuthClient(member).Authenticate(f.ctx, &pb.AuthenticateRequest{Name: name, Password: name + "-1"}))
		} else {
			f.ok(logIn(f.ctx, name, name+"-1"))
		}
		if n := answered.Load(); n >= 60 {
			t.Errorf("%s logged in only after all guesses were answered", name)
		}
	}
	c.Refused(c.WithToken(f.ctx, ""), "") // discards the default user's token
	f.done(c.Token(c.WithToken(f.ctx, "")))
}

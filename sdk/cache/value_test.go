package cache_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

func positive(n int) error {
	if n <= 0 {
		return errors.New("must be positive")
	}
	return nil
}

func TestValueKeepsTheLastValidValue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, ctx := membertest.Open(t), t.Context()
		c := m.Client(t)
		cfg := cache.ValueConfig[int]{Client: c, Key: "limit", Validate: positive}
		if _, err := cache.OpenValue(ctx, cfg); !errors.Is(err, cache.ErrNoValue) {
			t.Errorf("missing key: got %v; want ErrNoValue", err)
		}
		cfg.Default = new(5)
		withDefault, err := cache.OpenValue(ctx, cfg)
		if err != nil || withDefault.Get() != 5 {
			t.Fatalf("missing key with a default: %v", err)
		}
		defer withDefault.Close()
		put(t, c, "limit", "0")
		if _, err := cache.OpenValue(ctx, cfg); !errors.Is(err, cache.ErrInvalidValue) {
			t.Errorf("invalid key: got %v; want ErrInvalidValue", err)
		}
		put(t, c, "limit", "1")
		backup := m.View()
		cfg.Default = nil
		v, err := cache.OpenValue(ctx, cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer v.Close()
		next, stop := iter.Pull2(v.Changes(ctx))
		defer stop()
		expect := func(want int, wantErr error) {
			t.Helper()
			pass(20 * time.Second)
			if got, err, _ := next(); got != want || !errors.Is(err, wantErr) || v.Get() != want || !errors.Is(v.Err(), wantErr) {
				t.Errorf("got %d, %v; Get %d, Err %v; want %d, %v", got, err, v.Get(), v.Err(), want, wantErr)
			}
		}
		expect(1, nil)
		put(t, c, "limit", "2")
		put(t, c, "limit", "two")
		put(t, c, "limit2", "9")
		expect(2, cache.ErrInvalidValue)
		if _, err := c.Delete(ctx, "limit"); err != nil {
			t.Fatal(err)
		}
		expect(2, cache.ErrNoValue)
		if got := withDefault.Get(); got != 5 {
			t.Errorf("after a deletion: got %d; want the default", got)
		}
		m.Replace(t, backup, restore.Options{})
		expect(1, nil)
		v.Close()
		if _, _, ok := next(); ok {
			t.Error("Changes continues after Close")
		}
	})
}

func TestDenialIsReportedAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, ctx := membertest.Open(t), t.Context()
		root := m.EnableAuth(t, "ann")
		put(t, root, "limit", "1")
		grant := &pb.AuthRoleGrantPermissionRequest{Name: "ann", Perm: &authpb.Permission{Key: []byte("limit")}}
		if _, err := pb.NewAuthClient(root.Conn()).RoleGrantPermission(ctx, grant); err != nil {
			t.Fatal(err)
		}
		wrong, err := sdk.Open(ctx, sdk.Config{Endpoints: []string{"m:1"}, Dial: m.Dial, Username: "ann", Password: "mistyped"})
		if err != nil {
			t.Fatal(err)
		}
		defer wrong.Close()
		ann, start := m.Login(t, "ann"), time.Now()
		for want, c := range map[error]*sdk.Client{sdk.ErrUnauthenticated: wrong, sdk.ErrPermissionDenied: ann} {
			k := open(t, cache.Config{Client: c, Prefix: "app/"})
			_, waitErr := k.Wait(ctx, 0)
			_, valueErr := cache.OpenValue(ctx, cache.ValueConfig[int]{Client: c, Key: "app/k"})
			for _, err := range []error{waitErr, valueErr, k.Err()} {
				if !errors.Is(err, want) || !strings.Contains(err.Error(), `user "ann"`) || time.Since(start) > 5*time.Second {
					t.Errorf("got %v after %v; want %v and the user", err, time.Since(start), want)
				}
			}
			k.Close()
		}
		v, err := cache.OpenValue(ctx, cache.ValueConfig[int]{Client: ann, Key: "limit"})
		if err != nil {
			t.Fatalf("with a grant on the key alone: %v", err)
		}
		defer v.Close()
		put(t, root, "limit", "2")
		pass(time.Minute)
		if v.Get() != 2 || v.Err() != nil || v.Staleness() != 0 {
			t.Errorf("got %d, %v, staleness %v; want a current 2", v.Get(), v.Err(), v.Staleness())
		}
	})
}

func ExampleOpenValue() {
	ctx := context.Background()
	client, err := sdk.Open(ctx, sdk.Config{Endpoints: []string{"10.0.0.1:2379"}})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	type Settings struct{ Limit int }
	settings, err := cache.OpenValue(ctx, cache.ValueConfig[Settings]{
		Client: client, Key: "app/settings", Default: &Settings{Limit: 100},
		Validate: func(s Settings) error { return positive(s.Limit) },
	})
	if err != nil {
		log.Fatal(err)
	}
	defer settings.Close()
	fmt.Println(settings.Get().Limit) // always the last valid value
	for s, err := range settings.Changes(ctx) {
		fmt.Println(s.Limit, err) // err reports a stored value that was rejected
	}
}

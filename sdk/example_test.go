package sdk_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strconv"
	"time"

	"github.com/musterhq/muster/sdk"
)

func open(ctx context.Context) *sdk.Client {
	c, err := sdk.Open(ctx, sdk.Config{Endpoints: []string{"10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"}})
	if err != nil {
		log.Fatal(err)
	}
	return c
}

func Example() {
	ctx := context.Background()
	c := open(ctx)
	defer c.Close()

	if _, err := c.Put(ctx, "config/limit", []byte("100")); err != nil {
		log.Fatal(err)
	}
	r, err := c.Get(ctx, "config/", sdk.WithPrefix())
	if err != nil {
		log.Fatal(err)
	}
	for _, kv := range r.KVs {
		fmt.Printf("%s = %s, since revision %d\n", kv.Key, kv.Value, kv.ModRevision)
	}
}

// A transaction writes only if its compares hold. Use Update for a read-modify-write loop.
func ExampleClient_Txn() {
	ctx := context.Background()
	c := open(ctx)
	defer c.Close()

	t, err := c.Txn(ctx, sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpVersion("stock/apples", "=", 0)},
		Then: []sdk.Op{sdk.OpPut("stock/apples", []byte("100"))},
	})
	switch {
	case errors.Is(err, sdk.ErrUnknownOutcome):
		fmt.Println("the key may have been created, or may still be")
	case err != nil:
		log.Fatal(err)
	case !t.Succeeded:
		fmt.Println("the key existed")
	}
}

// A transfer between two accounts is applied at most once, even if a reply is lost.
func ExampleUpdate() {
	ctx := context.Background()
	c := open(ctx)
	defer c.Close()

	_, err := sdk.Update(ctx, c, []string{"account/ann", "account/bob"}, func(values map[string][]byte) error {
		ann, _ := strconv.Atoi(string(values["account/ann"]))
		bob, _ := strconv.Atoi(string(values["account/bob"]))
		if ann < 10 {
			return errors.New("insufficient funds")
		}
		values["account/ann"], values["account/bob"] = fmt.Append(nil, ann-10), fmt.Append(nil, bob+10)
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
}

func ExampleConfigFromEnv() {
	cfg, err := sdk.ConfigFromEnv()
	if err != nil {
		log.Fatal(err)
	}
	c, err := sdk.Open(context.Background(), cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
}

// Read the state at one revision, then watch from the next: nothing is missed.
func ExampleClient_Watch() {
	ctx := context.Background()
	c := open(ctx)
	defer c.Close()

	r, err := c.Get(ctx, "config/", sdk.WithPrefix())
	if err != nil {
		log.Fatal(err)
	}
	for batch, err := range c.Watch(ctx, "config/", sdk.WithPrefix(), sdk.WithRev(r.Header.Revision+1)) {
		if err != nil {
			log.Print(err) // if err is sdk.ErrCompacted, read the state again
			return
		}
		for _, ev := range batch.Events {
			fmt.Println(ev.Type, ev.KV.Key, string(ev.KV.Value))
		}
	}
}

// Keys attached to a session's lease are deleted when the process dies.
func ExampleNewSession() {
	ctx := context.Background()
	c := open(ctx)
	defer c.Close()

	s, err := sdk.NewSession(ctx, c, sdk.WithTTL(15*time.Second))
	if err != nil {
		log.Fatal(err)
	}
	defer s.Close(ctx)
	if _, err := c.Put(ctx, "online/me", nil, sdk.WithLease(s.Lease())); err != nil {
		log.Fatal(err)
	}
	<-s.Done()
	fmt.Println(context.Cause(s.Context()))
}

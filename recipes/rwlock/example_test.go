package rwlock_test

import (
	"context"
	"log"

	"github.com/musterhq/muster/recipes/rwlock"
	"github.com/musterhq/muster/sdk"
)

func Example() {
	ctx := context.Background()
	c, err := sdk.Open(ctx, sdk.Config{Endpoints: []string{"127.0.0.1:2379"}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	s, err := sdk.NewSession(ctx, c)
	if err != nil {
		log.Fatal(err)
	}
	defer s.Close(ctx)

	w, err := rwlock.New(s, "catalog").Lock(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer w.Unlock(ctx)
	// No reader holds the lock now. If the lock has been lost, the guard rejects the write.
	r, err := c.Txn(w.Context(), sdk.Txn{If: w.Guard(), Then: []sdk.Op{sdk.OpPut("catalog-size", []byte("7"))}})
	if err != nil {
		log.Fatal(err)
	}
	if !r.Succeeded {
		log.Print("the lock has passed on")
	}
}

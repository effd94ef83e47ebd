package semaphore_test

import (
	"context"
	"log"
	"os/exec"

	"github.com/musterhq/muster/recipes/semaphore"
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

	p, err := semaphore.New(s, "restarts", 2).Acquire(ctx, 1) // at most two hosts at a time
	if err != nil {
		log.Fatal(err)
	}
	defer p.Release(ctx)
	if err := exec.CommandContext(p.Context(), "systemctl", "restart", "web").Run(); err != nil {
		log.Print(err)
	}
}

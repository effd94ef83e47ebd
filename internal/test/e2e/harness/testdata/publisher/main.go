// Command publisher runs package pubload until SIGTERM. Tests build it against an earlier release.
//
// Usage: publisher NAME ENDPOINT...
package main

import (
	"context"
	"log"
	"os"
	"os/signal"
	"syscall"

	"github.com/musterhq/muster/internal/test/e2e/harness/testdata/publisher/pubload"
	"github.com/musterhq/muster/sdk"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	c, err := sdk.Open(ctx, sdk.Config{Endpoints: os.Args[2:]})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	pubload.Run(ctx, c, os.Args[1], 2, os.Stdout)
}

// Command publish reads a setting that a CI job publishes with publish.sh. Start several copies: a
// value that the first one refuses never reaches the others.
//
//	muster ctl put app/limits '{"rate": 5}'
//	go run ./examples/publish
//	echo '{"rate": 8}' > limits.json
//	examples/publish/publish.sh app/limits limits.json
package main

import (
	"context"
	"errors"
	"log"
	"os"
	"os/signal"
	"syscall"

	"github.com/musterhq/muster/recipes/config"
	"github.com/musterhq/muster/sdk"
)

type limits struct {
	Rate int `json:"rate"`
}

func apply(l limits) error {
	if l.Rate < 1 {
		return errors.New("the rate must be positive")
	}
	log.Println("the rate is", l.Rate)
	return nil
}

func main() {
	cfg, err := sdk.ConfigFromEnv()
	if err != nil {
		log.Fatal(err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	c, err := sdk.Open(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	setting, err := config.Open(ctx, config.Config[limits]{Client: c, Key: "app/limits", Apply: apply})
	if err != nil {
		log.Fatal(err)
	}
	defer setting.Close()
	<-ctx.Done()
}

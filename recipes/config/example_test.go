package config_test

import (
	"context"
	"errors"
	"log"

	"github.com/musterhq/muster/recipes/config"
	"github.com/musterhq/muster/sdk"
)

func ExampleOpen() {
	ctx := context.Background()
	client, err := sdk.Open(ctx, sdk.Config{Endpoints: []string{"127.0.0.1:2379"}})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	type Limits struct{ Rate int }
	setting, err := config.Open(ctx, config.Config[Limits]{
		Client: client,
		Key:    "app/limits",
		Validate: func(l Limits) error {
			if l.Rate <= 0 {
				return errors.New("the rate must be positive")
			}
			return nil
		},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer setting.Close()

	log.Println("rate:", setting.Get().Rate)
}

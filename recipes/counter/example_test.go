package counter_test

import (
	"context"
	"log"

	"github.com/musterhq/muster/recipes/counter"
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

	number, err := counter.New(s, "invoices").Add(ctx, 1)
	if err != nil {
		log.Fatal(err)
	}
	log.Printf("unique invoice number %d", number)
}

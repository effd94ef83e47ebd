package topic_test

import (
	"context"
	"log"
	"os/signal"
	"syscall"

	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

func Example() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	c, err := sdk.Open(ctx, sdk.Config{Endpoints: []string{"127.0.0.1:2379"}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	t := topic.New(c, "prices", topic.WithMaxCount(1000))
	if _, err := t.Publish(ctx, []byte("42")); err != nil {
		log.Fatal(err)
	}
	err = t.Consume(ctx, "billing", func(_ context.Context, m topic.Message) error {
		if m.Missed != 0 {
			log.Printf("messages up to %d are gone", m.Seq)
		} else {
			log.Printf("%s", m.Value)
		}
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
}

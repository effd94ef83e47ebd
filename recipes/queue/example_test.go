package queue_test

import (
	"context"
	"log"
	"os"
	"os/signal"
	"time"

	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

func Example() {
	ctx := context.Background()
	c, err := sdk.Open(ctx, sdk.Config{Endpoints: []string{"127.0.0.1:2379"}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	q := queue.New(c, "mail")
	if _, err := q.Put(ctx, queue.Message{Value: []byte("to: alice"), DedupID: "welcome/alice"}); err != nil {
		log.Fatal(err)
	}

	s, err := sdk.NewSession(ctx, c)
	if err != nil {
		log.Fatal(err)
	}
	defer s.Close(ctx)
	worker, err := q.Join(ctx, s)
	if err != nil {
		log.Fatal(err)
	}
	defer worker.Close()
	item, err := worker.Claim(ctx)
	if err != nil {
		log.Fatal(err)
	}
	if err = send(item.Context(), item.Value); err != nil {
		err = item.Nack(ctx, time.Minute, err.Error())
	} else {
		err = item.Ack(ctx)
	}
	if err != nil {
		log.Print(err)
	}
}

func ExampleWork() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	c, err := sdk.Open(ctx, sdk.Config{Endpoints: []string{"127.0.0.1:2379"}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	err = queue.Work(ctx, queue.New(c, "mail"), 8, func(ctx context.Context, item *queue.Item) error {
		return send(ctx, item.Value) // nil acks the item; an error or a panic retries it later
	})
	if err != nil {
		log.Print(err) // a permanent error, such as a missing permission
	}
}

func send(context.Context, []byte) error { return nil }

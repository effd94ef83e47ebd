package bench

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

// topicLoad holds the flags of `bench topic`.
type topicLoad struct {
	recipeLoad
	subscribers, valueSize int
}

func topicCommand() *cobra.Command {
	var t topicLoad
	cmd := &cobra.Command{
		Use:   "topic",
		Short: "Publish to many subscribers, and compare with plain watches",
		Long: `Publish to many subscribers, and then do the same with plain puts and watches of one key.

An operation is one message delivered to one subscriber; its latency counts from before it was published.`,
		Example: "  muster bench topic --subscribers 1000 --total 200",
		Args:    cobra.NoArgs,
		PreRunE: t.o.preRun,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if t.subscribers < 1 || t.o.conns < 1 || t.valueSize < stampSize {
				return usagef("--subscribers and --conns must be at least 1, and --val-size at least %d", stampSize)
			}
			return t.run(cmd)
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&t.o.endpoints, "endpoints", []string{"127.0.0.1:2379"}, "server endpoints, assigned to connections round-robin")
	f.IntVar(&t.o.conns, "conns", 10, "number of connections, shared by the subscribers")
	t.o.addRunFlags(f, 200, "messages")
	f.IntVar(&t.subscribers, "subscribers", 1000, "number of subscribers")
	f.IntVar(&t.valueSize, "val-size", 256, "message size in bytes")
	return cmd
}

func (t *topicLoad) run(cmd *cobra.Command) error {
	ctx, stop := Interruptible(cmd)
	defer stop()
	closeAll, err := t.open(ctx)
	if err != nil {
		return err
	}
	defer closeAll()
	if t.o.total > 0 {
		t.o.total *= t.subscribers // count deliveries, not messages
	}
	name := fmt.Sprintf("bench/topic-%x", time.Now().UnixNano())
	to := topic.New(t.client(0), name, topic.WithMaxCount(100))
	published, err := t.fanOut(ctx, "topic", func(ctx context.Context, c *sdk.Client, took func([]byte)) error {
		for m, err := range topic.New(c, name).Subscribe(ctx, topic.FromOldest()) {
			if err != nil {
				return err
			}
			took(m.Value)
		}
		return nil
	}, func(ctx context.Context, value []byte) error {
		_, err := to.Publish(ctx, value)
		return err
	})
	if err != nil {
		return err
	}
	key := name + "-key"
	watched, err := t.fanOut(ctx, "watch", func(ctx context.Context, c *sdk.Client, took func([]byte)) error {
		for b, err := range c.Watch(ctx, key, sdk.WithRev(1)) {
			if err != nil {
				return err
			}
			for _, e := range b.Events {
				took(e.KV.Value)
			}
		}
		return nil
	}, func(ctx context.Context, value []byte) error {
		_, err := t.client(0).Put(ctx, key, value)
		return err
	})
	if err != nil {
		return err
	}
	return t.compare(ctx, cmd, published, watched)
}

// fanOut measures the delivery of messages to all subscribers. The measurement starts after each
// subscriber has received an initial message.
func (t *topicLoad) fanOut(
	ctx context.Context, name string,
	receive func(context.Context, *sdk.Client, func([]byte)) error, send func(context.Context, []byte) error,
) (*Result, error) {
	value := RandomValue(t.valueSize, t.o.seed)
	var subscribers, ready sync.WaitGroup
	defer subscribers.Wait()
	subscribe := func(ctx context.Context) error {
		if err := send(ctx, t.stamped(value)); err != nil {
			return err
		}
		for i := range t.subscribers {
			first := true
			ready.Add(1)
			subscribers.Go(func() {
				err := receive(ctx, t.client(i), func(value []byte) {
					if first {
						first = false
						ready.Done()
						return
					}
					t.recordStamp(value)
				})
				if err != nil {
					t.fail(ctx, err)
				}
				if first {
					ready.Done()
				}
			})
		}
		ready.Wait()
		return nil
	}
	return t.measure(ctx, name, subscribe, func(ctx context.Context) {
		for n := 0; ctx.Err() == nil && (t.o.total <= 0 || n < t.o.total/t.subscribers); n++ {
			if err := send(ctx, t.stamped(value)); err != nil {
				t.fail(ctx, err)
			}
		}
		<-ctx.Done()
	})
}

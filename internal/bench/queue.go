package bench

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

// queueLoad is the options of queue.
type queueLoad struct {
	recipeLoad
	producers, consumers, batch int
	valueSize                   int
	theirs                      string
}

func queueCommand() *cobra.Command {
	var q queueLoad
	cmd := &cobra.Command{
		Use:   "queue",
		Short: "Put items into a queue and have them done",
		Long: `Put items into a queue and have them done by consumers that have a session each.

An operation is one item that was put, claimed and acked; its latency counts from before the put. With --etcd-recipes the same is
done afterwards by etcd's client with etcd's own recipe, on the same servers; 'make bench-recipes' builds that program.`,
		Example: "  muster bench queue --consumers 50\n  muster bench queue --etcd-recipes bin/bench-etcd-recipes --total 2000",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := q.o.resolve(cmd); err != nil {
				return err
			}
			if q.producers < 1 || q.consumers < 1 || q.batch < 1 || q.o.conns < 1 || q.valueSize < stampSize {
				return usagef("--producers, --consumers, --batch and --conns are 1 or more, --val-size %d or more", stampSize)
			}
			return q.run(cmd)
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&q.o.endpoints, "endpoints", []string{"127.0.0.1:2379"}, "the servers; connections take turns")
	f.IntVar(&q.o.conns, "conns", 10, "connections, shared by producers and consumers")
	q.o.addRunFlags(f, 20000, "items")
	f.IntVar(&q.producers, "producers", 10, "producers, each with one put outstanding")
	f.IntVar(&q.consumers, "consumers", 50, "consumers")
	f.IntVar(&q.batch, "batch", 1, "items that a consumer claims at once, at most")
	f.IntVar(&q.valueSize, "val-size", 256, "bytes of an item")
	f.StringVar(&q.theirs, "etcd-recipes", "", "program that does the same with etcd's recipe")
	return cmd
}

func (q *queueLoad) run(cmd *cobra.Command) error {
	ctx, stop := interruptible(cmd)
	defer stop()
	ours, err := q.ours(ctx)
	if err != nil || q.theirs == "" {
		if err == nil {
			err = q.o.print(ctx, cmd, ours)
		}
		return err
	}
	theirs, err := q.beside(ctx, "etcd's recipe", q.theirs, "-endpoints", strings.Join(q.o.addrs, ","), "-conns", strconv.Itoa(q.o.conns),
		"-producers", strconv.Itoa(q.producers), "-consumers", strconv.Itoa(q.consumers), "-total", strconv.Itoa(q.o.total),
		"-duration", q.o.duration.String(), "-val-size", strconv.Itoa(q.valueSize))
	if err != nil {
		return err
	}
	return q.compare(ctx, cmd, ours, theirs)
}

func (q *queueLoad) ours(ctx context.Context) (*result, error) {
	closeAll, err := q.open(ctx)
	if err != nil {
		return nil, err
	}
	defer closeAll()
	name := fmt.Sprintf("bench/queue-%x", time.Now().UnixNano())
	defer func() {
		cleaning, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
		defer cancel()
		_, _ = q.client(0).Delete(cleaning, name+"/", sdk.WithPrefix()) // a bench's server can be thrown away
	}()
	var consumers []*queue.Consumer
	var sessions []*sdk.Session
	defer func() {
		for i, s := range sessions {
			if i < len(consumers) {
				consumers[i].Close()
			}
			_ = s.Close(context.WithoutCancel(ctx)) // else its lease ends by itself
		}
	}()
	join := func(ctx context.Context) error {
		for i := range q.consumers {
			s, err := sdk.NewSession(ctx, q.client(i))
			if err != nil {
				return err
			}
			sessions = append(sessions, s)
			c, err := queue.New(q.client(i), name).Join(ctx, s)
			if err != nil {
				return err
			}
			consumers = append(consumers, c)
		}
		return nil
	}
	return q.measure(ctx, "queue", join, func(ctx context.Context) {
		var wg sync.WaitGroup
		defer wg.Wait()
		for _, c := range consumers {
			wg.Go(func() { q.consume(ctx, c) })
		}
		var put atomic.Int64
		value := randomValue(q.valueSize, q.o.seed)
		for i := range q.producers {
			to := queue.New(q.client(i), name)
			wg.Go(func() {
				for ctx.Err() == nil && (q.o.total <= 0 || put.Add(1) <= int64(q.o.total)) {
					if _, err := to.Put(ctx, queue.Message{Value: q.stamped(value)}); err != nil {
						q.fail(ctx, err)
						return
					}
				}
			})
		}
	})
}

func (q *queueLoad) consume(ctx context.Context, c *queue.Consumer) {
	for {
		some, err := c.ClaimUpTo(ctx, q.batch)
		if err != nil {
			q.fail(ctx, err)
			return
		}
		for _, item := range some {
			if err := item.Ack(ctx); err != nil {
				q.fail(ctx, err)
				return
			}
			q.took(item.Value)
		}
	}
}

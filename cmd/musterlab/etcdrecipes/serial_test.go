package etcdrecipes

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

const (
	serialPause  = 2 * time.Millisecond // lets the members fall asleep between operations
	serialWarmUp = 20                   // operations on each member
)

// A serialLoad runs one operation at a time, on each member in turn.
type serialLoad struct {
	operation string // "put", "read", "keep-alive" or "lock"
	library   string // whose client takes the lock: "muster" or "etcd"
	endpoints []string
	duration  time.Duration
	size      int // of a value
}

// run warms up and prints an empty line. It then answers each line of in with a run's number of
// operations and their median latency in nanoseconds. The caller can thus measure the members
// without the cost of connecting and disconnecting.
func (l serialLoad) run(ctx context.Context, in io.Reader, out io.Writer) error {
	var operations []func() error
	for _, endpoint := range l.endpoints {
		client, operation, err := l.connect(ctx, endpoint)
		if err != nil {
			return err
		}
		defer client.Close()
		operations = append(operations, operation)
	}

	var latencies []time.Duration
	cycle := func() error {
		for _, operation := range operations {
			began := time.Now()
			if err := operation(); err != nil {
				return err
			}
			latencies = append(latencies, time.Since(began))
			<-time.After(serialPause)
		}
		return nil
	}
	for range serialWarmUp {
		if err := cycle(); err != nil {
			return err
		}
	}
	fmt.Fprintln(out)

	lines := bufio.NewScanner(in)
	for lines.Scan() {
		latencies = nil
		for began := time.Now(); len(latencies) == 0 || time.Since(began) < l.duration; {
			if err := cycle(); err != nil {
				return err
			}
		}
		slices.Sort(latencies)
		fmt.Fprintln(out, len(latencies), latencies[len(latencies)/2].Nanoseconds())
	}
	return lines.Err()
}

// connect returns a client of one member, and a function that runs the operation there.
func (l serialLoad) connect(ctx context.Context, endpoint string) (io.Closer, func() error, error) {
	if l.operation == "lock" {
		client, err := lockLoad{library: l.library}.dial(ctx, endpoint)
		if err != nil {
			return nil, nil, err
		}
		take, err := client.mutex(ctx, "bench/lock")
		return client, func() error { return take(ctx, func() {}) }, err
	}

	conn, err := grpc.NewClient(endpoint, grpc.WithNoProxy(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return nil, nil, err
	}
	kv, pair := pb.NewKVClient(conn), &pb.PutRequest{Key: []byte("bench/key"), Value: make([]byte, l.size)}
	put := func() error {
		_, err := kv.Put(ctx, pair)
		return err
	}
	read := func() error {
		_, err := kv.Range(ctx, &pb.RangeRequest{Key: pair.Key})
		return err
	}

	switch l.operation {
	case "put":
		return conn, put, nil
	case "read":
		return conn, read, put() // the key must exist
	case "keep-alive":
		renew, err := renewal(ctx, pb.NewLeaseClient(conn))
		return conn, renew, err
	}
	return nil, nil, fmt.Errorf("-serial %q: use put, read, keep-alive or lock", l.operation)
}

// renewal grants a lease, and returns a function that renews it on a stream that stays open.
func renewal(ctx context.Context, leases pb.LeaseClient) (func() error, error) {
	lease, err := leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 600})
	if err != nil {
		return nil, err
	}

	stream, err := leases.LeaseKeepAlive(ctx)
	return func() error {
		if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: lease.ID}); err != nil {
			return err
		}
		reply, err := stream.Recv()
		if err == nil && reply.TTL <= 0 {
			return errors.New("the lease has expired")
		}
		return err
	}, err
}

// Command jetstream compares Muster's topics and queues with NATS JetStream. `make bench-jetstream`
// builds and runs it. Package brokerload has the loads, and this file is JetStream's side of them.
package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/musterhq/muster/cmd/musterlab/brokerload"
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run() error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	self, err := os.Executable()
	if err != nil {
		return err
	}
	return brokerload.Main(ctx, os.Args[1:], os.Stdout, system{filepath.Join(filepath.Dir(self), "bench-nats")})
}

// A system runs NATS servers that sync every write, as Muster's members do.
type system struct{ binary string }

func (system) Name() string { return "JetStream" }

func (s system) Servers(dirs []string, freeAddr func() string, pki *brokerload.PKI) ([]brokerload.Server, error) {
	var peers, routes []string
	for i := range dirs {
		peers = append(peers, freeAddr())
		routes = append(routes, strconv.Quote("nats://"+peers[i]))
	}

	var clientAccess, peerAccess string
	if pki != nil {
		clientAccess, peerAccess = accessControl(pki)
	}

	var servers []brokerload.Server
	for i, dir := range dirs {
		addr, profile := freeAddr(), freeAddr()
		_, profilePort, _ := net.SplitHostPort(profile)
		config := fmt.Sprintf("server_name: %q\nlisten: %q\nprof_port: %s\n", strconv.Itoa(i), addr, profilePort)
		config += fmt.Sprintf("jetstream {store_dir: %q, sync_interval: always}\n", dir) + clientAccess
		if len(dirs) > 1 {
			config += fmt.Sprintf("cluster {name: bench, listen: %q, routes: [%s]\n%s}\n",
				peers[i], strings.Join(routes, ","), peerAccess)
		}
		path := filepath.Join(dir, "nats.conf")
		if err := os.WriteFile(path, []byte(config), 0o600); err != nil {
			return nil, err
		}
		command := []string{s.binary, "-c", path}
		servers = append(servers, brokerload.Server{Command: command, Addr: addr, Profile: "http://" + profile})
	}
	return servers, nil
}

// accessControl returns the settings for a secure server's clients and peers. A client's certificate
// names its user.
func accessControl(pki *brokerload.PKI) (clients, peers string) {
	users := fmt.Sprintf("{user: \"CN=%s\"}\n", brokerload.Admin)
	for _, name := range pki.Users {
		users += fmt.Sprintf(`{user: "CN=%s", permissions: {publish: [%q, "$JS.>"], subscribe: "_INBOX.>"}}`+"\n",
			name, subject("*"))
	}
	ca, cert, key := pki.ServerFiles()
	files := fmt.Sprintf("ca_file: %q, cert_file: %q, key_file: %q", ca, cert, key)
	return fmt.Sprintf("tls {%s, verify_and_map: true}\nauthorization {users: [\n%s]}\n", files, users),
		fmt.Sprintf("tls {%s}\n", files)
}

func subject(channel string) string { return brokerload.Prefix + "." + channel }

func (system) Connect(_ context.Context, addrs []string, config *tls.Config) (brokerload.Client, error) {
	var opts []nats.Option
	if config != nil {
		opts = append(opts, nats.Secure(config))
	}
	conn, err := nats.Connect(strings.Join(addrs, ","), opts...)
	if err != nil {
		return nil, err
	}
	js, err := jetstream.New(conn)
	if err != nil {
		conn.Close()
		return nil, err
	}
	return client{js}, nil
}

type client struct{ js jetstream.JetStream }

// durable is the name of the consumer of a cursor or a queue. It has as many replicas as its stream.
const durable = "bench"

func (c client) Create(ctx context.Context, ch brokerload.Channel, servers []brokerload.Server) (int, error) {
	config := jetstream.StreamConfig{
		Name: ch.Name, Subjects: []string{subject(ch.Name)}, Storage: jetstream.FileStorage, Replicas: len(servers),
	}
	if ch.Kind == brokerload.Queue {
		config.Retention = jetstream.WorkQueuePolicy
	} else {
		config.MaxMsgs = ch.Retained
	}
	stream, err := c.js.CreateStream(ctx, config)
	if err != nil {
		return 0, err
	}
	if ch.Kind != brokerload.Topic {
		consumer := jetstream.ConsumerConfig{Durable: durable, AckPolicy: jetstream.AckExplicitPolicy}
		_, err = stream.CreateConsumer(ctx, consumer)
	}
	if err != nil || len(servers) == 1 {
		return 0, err
	}
	if cluster := stream.CachedInfo().Cluster; cluster != nil && cluster.Leader != "" {
		return strconv.Atoi(cluster.Leader)
	}
	return 0, errors.New("the stream has no leader")
}

// AddUsers does nothing, because the servers' configuration lists the users.
func (client) AddUsers(context.Context, []string) error { return nil }

func (c client) Sender(ch brokerload.Channel) func(context.Context, []byte) error {
	to := subject(ch.Name)
	return func(ctx context.Context, value []byte) error {
		_, err := c.js.Publish(ctx, to, value)
		return err
	}
}

// Receive uses an ordered consumer for a topic, which needs no acknowledgements. A cursor's
// subscriber does not wait for its acknowledgements. A queue's worker, like Muster's, takes one
// message at a time and waits until its acknowledgement is confirmed.
func (c client) Receive(ctx context.Context, ch brokerload.Channel, handle func([]byte)) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	var consumer jetstream.Consumer
	var err error
	if ch.Kind == brokerload.Topic {
		consumer, err = c.js.OrderedConsumer(ctx, ch.Name, jetstream.OrderedConsumerConfig{})
	} else {
		consumer, err = c.js.Consumer(ctx, ch.Name, durable)
	}
	if err != nil {
		return err
	}

	var opts []jetstream.PullConsumeOpt
	ack := func(jetstream.Msg) error { return nil }
	switch ch.Kind {
	case brokerload.Cursor:
		ack = jetstream.Msg.Ack
	case brokerload.Queue:
		opts = append(opts, jetstream.PullMaxMessages(1))
		ack = func(m jetstream.Msg) error { return m.DoubleAck(ctx) }
	}
	consuming, err := consumer.Consume(func(m jetstream.Msg) {
		handle(m.Data())
		if err := ack(m); err != nil {
			fail(err)
		}
	}, opts...)
	if err != nil {
		return err
	}
	defer consuming.Stop()
	<-ctx.Done()
	return context.Cause(ctx)
}

func (c client) Close() error {
	c.js.Conn().Close()
	return nil
}

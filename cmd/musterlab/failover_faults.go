package main

import (
	"context"
	"syscall"
)

// A fault fails a member, and returns a function that repairs it.
type fault func(ctx context.Context, n *network, s *serverProcess) (repair func() error, err error)

// faultCut is the only fault that needs a network.
const faultCut = "cut"

var faults = map[string]fault{
	"kill":   endMember(syscall.SIGKILL),
	"stop":   endMember(syscall.SIGTERM),
	"freeze": freezeMember,
	faultCut: cutMember,
}

func endMember(sig syscall.Signal) fault {
	return func(ctx context.Context, _ *network, s *serverProcess) (func() error, error) {
		return func() error {
			_, err := s.start(ctx)
			return err
		}, s.stop(sig)
	}
}

func freezeMember(_ context.Context, _ *network, s *serverProcess) (func() error, error) {
	return func() error { return thaw(s.cmd.Process) }, freeze(s.cmd.Process)
}

func cutMember(ctx context.Context, n *network, s *serverProcess) (func() error, error) {
	return func() error { return n.reconnect(ctx, s) }, n.cut(ctx, s)
}

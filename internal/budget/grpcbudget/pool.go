package grpcbudget

import (
	"google.golang.org/grpc"
	"google.golang.org/grpc/experimental"
	"google.golang.org/grpc/mem"
)

// grpc-go's default pool has no size between 32 KiB and 1 MiB, so a message could hold 32 times the
// bytes that it is charged for. The pool may only be replaced during initialization.
func init() {
	experimental.SetDefaultBufferPool(mem.NewTieredBufferPool(256, 4<<10, 8<<10, 16<<10, 32<<10, 64<<10, 128<<10, 256<<10, 512<<10, 1<<20))
}

// ServerPool makes a server use this package's pool. grpc-go fixes the default for servers before
// the pool is replaced.
func ServerPool() grpc.ServerOption { return experimental.BufferPool(mem.DefaultBufferPool()) }

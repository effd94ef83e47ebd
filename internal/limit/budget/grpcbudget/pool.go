package grpcbudget

import (
	"google.golang.org/grpc"
	"google.golang.org/grpc/experimental"
	"google.golang.org/grpc/mem"
)

// Replace grpc-go's default buffer pool. That pool has no buffer size between 32 KiB and 1 MiB, so
// a message could occupy 32 times the memory that it is charged for. The pool may only be replaced
// during initialization.
func init() {
	experimental.SetDefaultBufferPool(mem.NewTieredBufferPool(256, 4<<10, 8<<10, 16<<10, 32<<10, 64<<10, 128<<10, 256<<10, 512<<10, 1<<20))
}

// ServerPool returns an option that makes a server use this package's buffer pool. This package
// replaces grpc-go's default pool, but grpc-go has by then already stored the old pool in its
// default server options.
func ServerPool() grpc.ServerOption { return experimental.BufferPool(mem.DefaultBufferPool()) }

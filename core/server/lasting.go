package server

import "context"

// Lasting returns a context for a request whose calls keep the caller's identity after users or
// roles change. See [v3rpc.Server.Lasting].
func (p InProcess) Lasting(ctx context.Context) context.Context { return p.rpc.Lasting(ctx) }

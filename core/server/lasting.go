package server

import "context"

// Lasting returns a request's context whose calls follow the caller through changes of users and roles. See rpc.Server.Lasting.
func (p InProcess) Lasting(ctx context.Context) context.Context { return p.rpc.Lasting(ctx) }

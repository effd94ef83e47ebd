// Package mmsg, which may change in any release, receives and sends UDP datagrams in batches. On
// Linux it uses one recvmmsg or sendmmsg call per batch. On other systems the same API handles one
// datagram at a time.
//
// A DNS answer costs less to compute than to receive and send: a bare UDP echo server spends 85–90
// % of its CPU time in the kernel, so only fewer system calls help. golang.org/x/net also has
// batches, but allocates an address per datagram. This package keeps the raw socket address in the
// batch and reuses it for the reply, so the steady state does not allocate. With batches of 32, an
// echo server on x/net took 10 % more CPU time per datagram and made two allocations totalling 64
// bytes (means of eight runs).
//
// On Linux, consecutive replies of equal length to one client are passed to the kernel as a single
// message (UDP segmentation offload).
//
// A [Conn] is a socket, and is safe for concurrent use. A [Batch] holds the buffers of one loop
// over a Conn, and is not. Close unblocks Recv and Flush, which then return net.ErrClosed.
//
// A queued reply is sent from the address at which its query arrived, even if the socket is bound
// to the wildcard address of a host with several addresses.
package mmsg

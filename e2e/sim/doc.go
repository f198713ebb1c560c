// Package sim is a deterministic simulation of the whole protocol: three servers and three agents in one process, and a seed that
// decides all that happens to them.
//
// What decides is the real code: hashicorp/raft below package replog, the scheduler, the keeper of addresses, the agents with
// their sessions, journals and page streams. Simulated are the network, clocks and disks, the engines with the processes that they
// move, and who runs when (package seeded). Gossip, TLS and HTTP are left out.
//
//	world      time, chance, daemons that live and die        fault     what can happen, at any step
//	network    calls that are lost, late or come twice        wire      page connections
//	server     a coordinator and its disk                     host      an agent, its journal and addresses
//	engine     processes, as packages source and target promise to treat them
//	operator   moves, cancels and fences                      judge     I1 to I4, after each step and in the end
//	postcopy   pages that follow the switch-over, and I5      routes    routed addresses, their hook and detours
//
// A schedule that fails names its seed, and this tells its story, with what the daemons log:
//
//	go test ./e2e/sim -v -run TestSeed -seed N
package sim

package coordinator

// Of what an agent gets, for the tests outside.
const (
	MaxStreams = maxStreams
	MaxPassed  = maxPassed
)

// BeginPassing counts a call of a host's agent as being passed on, for good.
func (s *Server) BeginPassing(host string) { s.passing.Acquire(host) }

package coordinator

import (
	"fmt"
	"net/http"
	"strings"

	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/trust"
)

// diskFull tells the other servers, of which one may lead, whether this one's log lives on its ballast.
func (s *Server) diskFull(full bool) {
	if full {
		s.logger.Error("the disk is full: the Raft log is using reserved space, and this server will exit when that runs out", "data_dir", s.config.DataDir)
	} else {
		s.logger.Info("disk space is available again")
	}
	s.group.SetFull(full)
}

// needRoom refuses to begin what may not be written to its end. Ballast is for migrations that are under way.
func (s *Server) needRoom() error {
	var full []string
	voters, fit := 0, 0
	for _, server := range s.log.Servers() {
		m, _ := s.group.Member(trust.RoleCoordinator, server.Name)
		switch {
		case !server.Voter:
			continue
		case m.Meta.Full:
			full = append(full, server.Name)
		case m.Status == member.Alive:
			fit++
		}
		voters++
	}
	if len(full) == 0 || fit > voters/2 {
		return nil
	}
	return &api.Error{
		Status: http.StatusInsufficientStorage, Title: http.StatusText(http.StatusInsufficientStorage), Code: api.CodeDiskFull,
		Detail: fmt.Sprintf("the coordinator disk is full on %s: free space in data_dir to allow new migrations", strings.Join(full, ", ")),
	}
}

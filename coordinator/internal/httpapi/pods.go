package httpapi

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/internal/pods"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/internal/podop"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

// podTimeout bounds one operation of an agent.
const podTimeout = 30 * time.Second

func (s *Server) registerPods(a huma.API) {
	cluster := &pods.Cluster{Hosts: s.liveHosts, Agent: s.podAgent}
	huma.Register(a, huma.Operation{
		OperationID: "pod-hosts", Method: http.MethodGet, Path: "/v1/pod-hosts", Summary: "List the hosts that can take Kubernetes pods",
	}, func(ctx context.Context, _ *struct{}) (*document[api.PodHosts], error) {
		visible := slices.DeleteFunc(s.liveHosts(), func(host string) bool { return !requesterOf(ctx).hasHost(host) })
		return answer(api.PodHosts{Hosts: cluster.Ready(ctx, visible)}, nil)
	})
	huma.Register(a, huma.Operation{
		OperationID: "step-pod", Method: http.MethodPost, Path: "/v1/pod-transfers/{step}", Summary: "Run a step before or after a pod's migration",
		Description: "For migrate-kube, which knows the order of the steps. To migrate a pod, create a PodMigration in Kubernetes.",
	}, func(ctx context.Context, in *struct {
		Step api.PodStep `path:"step" enum:"survey,expect,link,repoint,close,unlink,end,undo,forget,retain,reserve,disown,sever,vacate,token,inspect" doc:"The step"`
		Body api.PodTransfer
	},
	) (*document[api.PodConnections], error) {
		t := in.Body
		note(ctx, "from", t.From, "to", t.To, "pod", t.FromPod)
		if err := requesterOf(ctx).mayManageAll("migrate Kubernetes pods"); err != nil {
			return nil, err
		}
		if (t.To == "" || t.ToPod == "") && !slices.Contains([]api.PodStep{api.PodSurvey, api.PodUndo, api.PodInspect}, in.Step) {
			return nil, invalid(fmt.Errorf("the step %s needs to and to_pod", in.Step))
		}
		found, err := cluster.Step(ctx, in.Step, t)
		if _, known := errors.AsType[*api.Error](err); podop.IsUnsupported(err) {
			err = invalid(err)
		} else if err != nil && !known {
			err = newProblem(http.StatusConflict, api.CodePodStep, err.Error())
		}
		return answer(found, err)
	})
	huma.Register(a, huma.Operation{
		OperationID: "set-pod-aliases", Method: http.MethodPut, Path: "/v1/pod-aliases", Summary: "Give all hosts the former addresses of pods",
		Description: "For migrate-kube, which stores them and repeats this request.",
	}, func(ctx context.Context, in *struct{ Body api.PodAliases }) (*document[api.PodAliasResult], error) {
		if err := requesterOf(ctx).mayManageAll("migrate Kubernetes pods"); err != nil {
			return nil, err
		}
		live := s.liveHosts()
		result := cluster.SetAliases(ctx, live, in.Body.Aliases)
		for _, m := range s.Group.Members() {
			if m.Role == trust.RoleAgent && !slices.Contains(live, m.Name) {
				result.Absent = append(result.Absent, m.Name)
			}
		}
		return answer(result, nil)
	})
}

func (s *Server) liveHosts() (names []string) {
	for _, m := range s.Group.Members() {
		if m.Role == trust.RoleAgent && m.Status == member.Alive {
			names = append(names, m.Name)
		}
	}
	return names
}

func (s *Server) podAgent(host string) podop.Func {
	return func(ctx context.Context, op, pod string, argument []byte) ([]byte, error) {
		ctx, cancel := context.WithTimeout(ctx, podTimeout)
		defer cancel()
		var resp *migratev1.OperatePodResponse
		conn, err := s.Dial(trust.Identity{Role: trust.RoleAgent, Name: host})
		if err == nil {
			resp, err = migratev1.NewPodsClient(conn).OperatePod(ctx, &migratev1.OperatePodRequest{Operation: op, Pod: pod, Argument: argument})
		}
		switch status.Code(err) {
		case codes.OK:
			return resp.GetResult(), nil
		case codes.Unimplemented:
			return nil, fmt.Errorf("the agent on %s does not support pods; upgrade it", host)
		case codes.FailedPrecondition:
			return nil, fmt.Errorf("%s: %s", host, scheduler.Message(err))
		}
		return nil, newProblem(http.StatusBadGateway, api.CodeUnreachable, fmt.Sprintf("the agent on %s does not answer: %s", host, scheduler.Message(err)))
	}
}

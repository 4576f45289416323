// The objects that controllers, scheduler and kubelet write for a pod of a Deployment.

package main

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"strings"

	coordination "k8s.io/api/coordination/v1"
	core "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
)

const (
	hash  = "5d8f7c6b94"
	uid   = "7b0e5c1a-3f42-4d69-8a17-c2e9d4f6b035"
	image = "registry.example/shop/app:1.8.2"
)

var volumes = []core.Volume{
	{Name: "tls", VolumeSource: core.VolumeSource{Secret: &core.SecretVolumeSource{SecretName: "app-tls"}}},
	{Name: "cache", VolumeSource: core.VolumeSource{EmptyDir: &core.EmptyDirVolumeSource{}}},
	{Name: "tmp", VolumeSource: core.VolumeSource{EmptyDir: &core.EmptyDirVolumeSource{Medium: "Memory"}}},
}

func name(n int) string { return fmt.Sprintf("app-%s-%05d", hash, n) }

func node(n int) string { return fmt.Sprintf("%s-%d", *namespace, n) }

// digest compresses as badly as a real checksum or ID.
func digest(text string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(text))) }

// pod is stored with about 10 kB once it is bound and running, as is the pod of a typical Helm chart.
func pod(n int) *core.Pod {
	return &core.Pod{
		ObjectMeta: meta.ObjectMeta{
			Name: name(n), GenerateName: "app-" + hash + "-",
			Labels: map[string]string{
				"app.kubernetes.io/name": "app", "app.kubernetes.io/instance": "shop",
				"app.kubernetes.io/component": "backend", "app.kubernetes.io/version": "1.8.2",
				"app.kubernetes.io/managed-by": "Helm", "pod-template-hash": hash,
			},
			Annotations: map[string]string{
				"checksum/config":      digest(hash),
				"prometheus.io/scrape": "true", "prometheus.io/port": "8080",
			},
			OwnerReferences: []meta.OwnerReference{{
				APIVersion: "apps/v1", Kind: "ReplicaSet", Name: "app-" + hash, UID: uid,
				Controller: new(true), BlockOwnerDeletion: new(true),
			}},
		},
		Spec: core.PodSpec{
			Containers: []core.Container{container()}, Volumes: volumes, Affinity: antiAffinity(),
			SecurityContext: &core.PodSecurityContext{FSGroup: new(int64(1000)), RunAsNonRoot: new(true)},
		},
	}
}

func container() core.Container {
	resources := core.ResourceList{"cpu": resource.MustParse("100m"), "memory": resource.MustParse("128Mi")}
	app := core.Container{
		Name: "app", Image: image, Ports: []core.ContainerPort{{Name: "http", ContainerPort: 8080}},
		Resources:    core.ResourceRequirements{Requests: resources, Limits: resources},
		StartupProbe: probe("/started"), LivenessProbe: probe("/live"), ReadinessProbe: probe("/ready"),
		SecurityContext: &core.SecurityContext{
			RunAsUser: new(int64(1000)), ReadOnlyRootFilesystem: new(true), AllowPrivilegeEscalation: new(false),
			Capabilities:   &core.Capabilities{Drop: []core.Capability{"ALL"}},
			SeccompProfile: &core.SeccompProfile{Type: core.SeccompProfileTypeRuntimeDefault},
		},
	}

	for _, service := range []string{"database", "cache", "queue", "search", "payments"} {
		prefix := strings.ToUpper(service)
		secret := core.LocalObjectReference{Name: service}
		password := core.SecretKeySelector{LocalObjectReference: secret, Key: "password"}
		app.Env = append(app.Env,
			core.EnvVar{Name: prefix + "_HOST", Value: service + ".shop.svc.cluster.local"},
			core.EnvVar{Name: prefix + "_TIMEOUT", Value: "30s"},
			core.EnvVar{Name: prefix + "_PASSWORD", ValueFrom: &core.EnvVarSource{SecretKeyRef: &password}},
		)
	}

	for _, volume := range volumes {
		mount := core.VolumeMount{Name: volume.Name, MountPath: "/app/" + volume.Name}
		app.VolumeMounts = append(app.VolumeMounts, mount)
	}
	return app
}

func probe(path string) *core.Probe {
	get := core.HTTPGetAction{Path: path, Port: intstr.FromString("http")}
	return &core.Probe{ProbeHandler: core.ProbeHandler{HTTPGet: &get}, TimeoutSeconds: 5}
}

func antiAffinity() *core.Affinity {
	replicas := meta.LabelSelector{MatchLabels: map[string]string{"app.kubernetes.io/name": "app"}}
	term := core.PodAffinityTerm{LabelSelector: &replicas, TopologyKey: core.LabelHostname}
	preferred := []core.WeightedPodAffinityTerm{{Weight: 100, PodAffinityTerm: term}}
	return &core.Affinity{PodAntiAffinity: &core.PodAntiAffinity{
		PreferredDuringSchedulingIgnoredDuringExecution: preferred,
	}}
}

func binding(n int) *core.Binding {
	target := core.ObjectReference{Kind: "Node", Name: node(n / 30)}
	return &core.Binding{ObjectMeta: meta.ObjectMeta{Name: name(n)}, Target: target}
}

func event(n int) *core.Event {
	return &core.Event{
		ObjectMeta:     meta.ObjectMeta{Name: name(n) + ".18a4c2e9d4f6b035"},
		InvolvedObject: core.ObjectReference{APIVersion: "v1", Kind: "Pod", Namespace: *namespace, Name: name(n), UID: uid},
		Message:        fmt.Sprintf("Successfully assigned %s/%s to %s", *namespace, name(n), binding(n).Target.Name),
		Source:         core.EventSource{Component: "default-scheduler"},

		Type: "Normal", Reason: "Scheduled", Count: 1, FirstTimestamp: meta.Now(), LastTimestamp: meta.Now(),
	}
}

// status is the patch for a pod whose container runs, or has ended.
func status(n int, running bool) []byte {
	now, ip := meta.Now(), fmt.Sprintf("10.%d.%d.%d", n>>16, n>>8&255, n&255)
	phase, ready := core.PodRunning, core.ConditionTrue
	state := core.ContainerState{Running: &core.ContainerStateRunning{StartedAt: now}}
	if !running {
		phase, ready = core.PodSucceeded, core.ConditionFalse
		state = core.ContainerState{Terminated: &core.ContainerStateTerminated{Reason: "Completed", StartedAt: now, FinishedAt: now}}
	}
	conditions := []core.PodCondition{{Type: core.PodInitialized, Status: core.ConditionTrue, LastTransitionTime: now}}
	for _, kind := range []core.PodConditionType{core.PodReadyToStartContainers, core.ContainersReady, core.PodReady} {
		conditions = append(conditions, core.PodCondition{Type: kind, Status: ready, LastTransitionTime: now})
	}

	var mounts []core.VolumeMountStatus
	for _, volume := range volumes {
		mounts = append(mounts, core.VolumeMountStatus{Name: volume.Name, MountPath: "/app/" + volume.Name})
	}

	return must(json.Marshal(map[string]core.PodStatus{"status": {
		Phase: phase, Conditions: conditions, StartTime: &now,
		HostIP: "192.0.2.2", HostIPs: []core.HostIP{{IP: "192.0.2.2"}}, PodIP: ip, PodIPs: []core.PodIP{{IP: ip}},
		ContainerStatuses: []core.ContainerStatus{{
			Name: "app", Image: image, Ready: running, Started: &running, State: state, VolumeMounts: mounts,
			ImageID: "sha256:" + digest(image), ContainerID: "runtime://" + digest(name(n)),
		}},
	}}))
}

func lease(n int) *coordination.Lease {
	owner := meta.OwnerReference{APIVersion: "v1", Kind: "Node", Name: node(n), UID: uid}
	return &coordination.Lease{
		ObjectMeta: meta.ObjectMeta{Name: node(n), OwnerReferences: []meta.OwnerReference{owner}},
		Spec: coordination.LeaseSpec{
			HolderIdentity: new(node(n)), LeaseDurationSeconds: new(int32(40)), RenewTime: new(meta.NowMicro()),
		},
	}
}

// A CSI driver for tests, on the official bindings. A volume is a directory that is bind-mounted; an
// inline volume is a tmpfs, and a block volume a file behind a loop device. It logs each call, and
// serves its own registration.
package main

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"os/signal"
	"path"
	"syscall"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	plugin "k8s.io/kubelet/pkg/apis/pluginregistration/v1"
)

const name = "dir.example.com"

type driver struct {
	csi.UnimplementedNodeServer
	plugin.UnimplementedRegistrationServer
}

func (driver) GetInfo(context.Context, *plugin.InfoRequest) (*plugin.PluginInfo, error) {
	return &plugin.PluginInfo{
		Type: plugin.CSIPlugin, Name: name, SupportedVersions: []string{"1.0.0"},
		Endpoint: "/var/lib/kubelet/plugins/dir/csi.sock",
	}, nil
}

func (driver) NotifyRegistrationStatus(context.Context, *plugin.RegistrationStatus) (*plugin.RegistrationStatusResponse, error) {
	return &plugin.RegistrationStatusResponse{}, nil
}

func (driver) NodeGetInfo(context.Context, *csi.NodeGetInfoRequest) (*csi.NodeGetInfoResponse, error) {
	topology := &csi.Topology{Segments: map[string]string{name + "/rack": "r1"}}
	return &csi.NodeGetInfoResponse{NodeId: "id-1", MaxVolumesPerNode: 7, AccessibleTopology: topology}, nil
}

func (driver) NodeGetCapabilities(context.Context, *csi.NodeGetCapabilitiesRequest) (*csi.NodeGetCapabilitiesResponse, error) {
	answer := &csi.NodeGetCapabilitiesResponse{}
	for _, one := range []csi.NodeServiceCapability_RPC_Type{
		csi.NodeServiceCapability_RPC_STAGE_UNSTAGE_VOLUME,
		csi.NodeServiceCapability_RPC_EXPAND_VOLUME,
		csi.NodeServiceCapability_RPC_SINGLE_NODE_MULTI_WRITER,
	} {
		rpc := &csi.NodeServiceCapability_Rpc{Rpc: &csi.NodeServiceCapability_RPC{Type: one}}
		answer.Capabilities = append(answer.Capabilities, &csi.NodeServiceCapability{Type: rpc})
	}
	return answer, nil
}

func (driver) NodeStageVolume(_ context.Context, r *csi.NodeStageVolumeRequest) (*csi.NodeStageVolumeResponse, error) {
	if r.VolumeCapability.GetBlock() != nil {
		return &csi.NodeStageVolumeResponse{}, nil
	}
	return &csi.NodeStageVolumeResponse{}, mount("/disks/"+r.VolumeId, r.StagingTargetPath, syscall.MS_BIND)
}

func (driver) NodePublishVolume(_ context.Context, r *csi.NodePublishVolumeRequest) (*csi.NodePublishVolumeResponse, error) {
	if why := r.VolumeContext["refuse"]; why != "" {
		return nil, status.Error(codes.InvalidArgument, why)
	}
	if r.VolumeCapability.GetBlock() != nil {
		return &csi.NodePublishVolumeResponse{}, publishBlock("/disks/"+r.VolumeId, r.TargetPath)
	}
	if err := os.Mkdir(r.TargetPath, 0o750); err != nil && !os.IsExist(err) {
		return nil, err
	}
	if r.VolumeContext["csi.storage.k8s.io/ephemeral"] == "true" {
		return &csi.NodePublishVolumeResponse{}, mount("inline", r.TargetPath, 0)
	}
	return &csi.NodePublishVolumeResponse{}, mount(r.StagingTargetPath, r.TargetPath, syscall.MS_BIND)
}

func (driver) NodeExpandVolume(_ context.Context, r *csi.NodeExpandVolumeRequest) (*csi.NodeExpandVolumeResponse, error) {
	return &csi.NodeExpandVolumeResponse{}, os.WriteFile(r.VolumePath+"/size", fmt.Appendln(nil, r.CapacityRange.RequiredBytes), 0o644)
}

func (driver) NodeUnpublishVolume(_ context.Context, r *csi.NodeUnpublishVolumeRequest) (*csi.NodeUnpublishVolumeResponse, error) {
	return &csi.NodeUnpublishVolumeResponse{}, unmount(r.TargetPath)
}

func (driver) NodeUnstageVolume(_ context.Context, r *csi.NodeUnstageVolumeRequest) (*csi.NodeUnstageVolumeResponse, error) {
	return &csi.NodeUnstageVolumeResponse{}, unmount(r.StagingTargetPath)
}

// The loop device stays open, and is freed when the driver ends.
func publishBlock(file, target string) error {
	if mounted(target) {
		return nil
	}
	// A failed open shows in the ioctl.
	control, _ := unix.Open("/dev/loop-control", unix.O_RDWR, 0)
	number, err := unix.IoctlRetInt(control, unix.LOOP_CTL_GET_FREE)
	if err != nil {
		return err
	}
	device := fmt.Sprint("/dev/loop", number)
	loop, _ := unix.Open(device, unix.O_RDWR, 0)
	data, _ := unix.Open(file, unix.O_RDWR, 0)
	config := unix.LoopConfig{Fd: uint32(data), Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_AUTOCLEAR}}
	if err := unix.IoctlLoopConfigure(loop, &config); err != nil {
		unix.Close(loop)
		return err
	}
	if err := os.WriteFile(target, nil, 0o600); err != nil {
		return err
	}
	return mount(device, target, syscall.MS_BIND)
}

func mounted(target string) bool {
	table, _ := os.ReadFile("/proc/self/mountinfo")
	return bytes.Contains(table, []byte(" "+target+" "))
}

func mount(source, target string, flags uintptr) error {
	if mounted(target) {
		return nil
	}
	return syscall.Mount(source, target, "tmpfs", flags, "")
}

func unmount(target string) error {
	if !mounted(target) {
		return nil
	}
	return syscall.Unmount(target, 0)
}

func logged(ctx context.Context, request any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	fmt.Println(path.Base(info.FullMethod), request)
	return next(ctx, request)
}

// The arguments are the sockets to listen on.
func main() {
	stop, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	server := grpc.NewServer(grpc.UnaryInterceptor(logged))
	csi.RegisterNodeServer(server, driver{})
	plugin.RegisterRegistrationServer(server, driver{})
	for _, socket := range os.Args[1:] {
		os.Remove(socket)
		listener, err := net.Listen("unix", socket)
		if err != nil {
			log.Fatal(err)
		}
		go server.Serve(listener)
	}
	<-stop.Done()
	server.GracefulStop()
}

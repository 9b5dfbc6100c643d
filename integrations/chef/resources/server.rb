# frozen_string_literal: true

provides :baton_server
unified_mode true
description 'Installs baton, and makes this server a member of a mesh.'

property :package_source, String
property :package_checksum, String
property :version, String
property :token, String, sensitive: true, desired_state: false
property :config, Hash
property :documents, Array, default: []
property :allow_removal, [true, false], default: false

action :join do
  if new_resource.package_source
    is_debian = platform_family?('debian')
    package_file = ::File.join(Chef::Config[:file_cache_path], is_debian ? 'baton.deb' : 'baton.rpm')
    address = new_resource.package_source
    if (wanted = new_resource.version)
      machine = node['kernel']['machine']
      in_debian = machine == 'aarch64' ? 'arm64' : 'amd64'
      released = is_debian ? "baton_#{wanted}-1_#{in_debian}.deb" : "baton-#{wanted}-1.#{machine}.rpm"
      address = "#{address.chomp('/')}/#{released}"
    end

    remote_file package_file do
      source address
      checksum new_resource.package_checksum if new_resource.package_checksum
      mode '0644'
    end

    # dpkg fetches nothing, and a minimal image lacks the system bus.
    package 'dbus' if is_debian && !::File.exist?('/lib/systemd/system/dbus.socket')

    declare_resource(is_debian ? :dpkg_package : :rpm_package, 'baton') do
      source package_file
      options '--force-confold' if is_debian
      action :upgrade
    end
  else
    package 'baton'
  end

  if new_resource.config
    file '/etc/baton/node.toml' do
      content "# Chef manages this file.\n#{BatonMesh::Config.to_toml(new_resource.config)}"
      owner 'root'
      mode '0600'
      sensitive true
      # A restart of the daemon needs no guard, because the services keep running.
      notifies :restart, 'service[baton]', :immediately
    end
  end

  service 'baton' do
    action %i[enable start]
  end

  converge_by('join the mesh') { BatonMesh::Membership.join(new_resource.token) } unless BatonMesh::Membership.member?

  new_resource.documents.each do |document|
    group = BatonMesh::Document.new(document, allow_removal: new_resource.allow_removal)
    converge_by('prepare this server for a group') { group.prepare(keep_config: !new_resource.config.nil?) } unless group.prepared?
  end
end

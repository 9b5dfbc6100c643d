# @summary Installs baton, and makes this server a member of a mesh.
#
# @param package_source
#   The `.deb` or `.rpm`, as a source of a `file`: a path, or a `puppet:` or `https:` URL. With `version`, the directory that has the
#   files of that release. Without it, the package must be installed already, or come from your own repository.
# @param version
#   Version of baton. The server gets the package of that release for its system and processor.
# @param token
#   Output of `baton token --group web`. Only a server that is no member yet needs it. A token for witnesses makes the server a witness.
# @param config
#   Whole content of `/etc/baton/node.toml`. Without it, Puppet leaves the file alone.
# @param documents
#   Groups, each as a hash or as the text of `baton group show`. The server gets what its part in each needs, such as Docker or nginx.
# @param allow_removal
#   Whether these documents may close a domain or a port on this server, or move a domain between groups.
class baton (
  Optional[String[1]]             $package_source = undef,
  Optional[Sensitive[String[1]]]  $token          = undef,
  Optional[Hash[String[1], Data]] $config         = undef,
  Optional[String[1]]             $version        = undef,
  Array[Variant[Hash, String[1]]] $documents      = [],
  Boolean                         $allow_removal  = false,
) {
  if $package_source {
    # Debian's facts say amd64, but aarch64.
    $processor = $facts['os']['architecture']
    if $facts['os']['family'] == 'Debian' {
      [$provider, $file] = ['dpkg', '/var/cache/baton/baton.deb']
      $released = "baton_${version}-1_${regsubst($processor, 'aarch64', 'arm64')}.deb"
      # dpkg fetches nothing, and a minimal image lacks the system bus. A package here could clash with one of another module.
      exec { 'install dbus for baton':
        command     => 'apt-get update && apt-get install --yes dbus',
        path        => ['/usr/sbin', '/usr/bin', '/sbin', '/bin'],
        environment => ['DEBIAN_FRONTEND=noninteractive'],
        creates     => '/lib/systemd/system/dbus.socket',
        before      => Package['baton'],
      }
    } else {
      [$provider, $file] = ['rpm', '/var/cache/baton/baton.rpm']
      $released = "baton-${version}-1.${processor}.rpm"
    }
    $source = $version ? {
      undef   => $package_source,
      default => "${regsubst($package_source, '/$', '')}/${released}",
    }
    file { '/var/cache/baton':
      ensure => directory,
      owner  => 'root',
      mode   => '0755',
    }
    file { $file:
      ensure => file,
      source => $source,
      owner  => 'root',
      mode   => '0644',
    }
    # For dpkg and rpm, latest is the version in the file.
    package { 'baton':
      ensure   => latest,
      provider => $provider,
      source   => $file,
      require  => File[$file],
    }
  } else {
    package { 'baton':
      ensure => installed,
    }
  }

  if $config {
    file { '/etc/baton/node.toml':
      ensure    => file,
      content   => "# Puppet manages this file.\n${baton::to_toml($config)}",
      owner     => 'root',
      mode      => '0600',
      show_diff => false,
      require   => Package['baton'],
      notify    => Service['baton'],
    }
  }

  # A restart of the daemon needs no guard, because the services keep running.
  service { 'baton':
    ensure  => running,
    enable  => true,
    require => Package['baton'],
  }

  baton_member { 'baton':
    ensure  => present,
    token   => $token,
    require => Service['baton'],
  }

  $documents.each |$number, $document| {
    baton_preparation { "document ${number}":
      ensure        => present,
      document      => $document,
      allow_removal => $allow_removal,
      keep_config   => $config =~ NotUndef,
    }
  }
}

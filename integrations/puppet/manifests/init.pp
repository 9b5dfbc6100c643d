# @summary Installs baton, and makes this server a member of a mesh.
#
# @param package_source
#   Debian package, as a source of a `file`: a path, or a `puppet:` or `https:` URL. Without it, the package must be installed
#   already, or come from your own apt repository.
# @param token
#   Output of `baton token`. Only a server that is no member yet needs it. A token for witnesses makes the server a witness.
# @param config
#   Whole content of `/etc/baton/node.toml`. Without it, Puppet leaves the file alone.
class baton (
  Optional[String[1]]             $package_source = undef,
  Optional[Sensitive[String[1]]]  $token          = undef,
  Optional[Hash[String[1], Data]] $config         = undef,
) {
  if $package_source {
    file { '/var/cache/baton':
      ensure => directory,
      owner  => 'root',
      mode   => '0755',
    }
    file { '/var/cache/baton/baton.deb':
      ensure => file,
      source => $package_source,
      owner  => 'root',
      mode   => '0644',
    }
    # For dpkg, latest is the version in the file.
    package { 'baton':
      ensure   => latest,
      provider => dpkg,
      source   => '/var/cache/baton/baton.deb',
      require  => File['/var/cache/baton/baton.deb'],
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
}

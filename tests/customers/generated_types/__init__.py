"""Types that are generated with the commands of the portal and the manual parse the bodies that are sent."""
